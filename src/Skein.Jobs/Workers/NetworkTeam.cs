using Skein.Workloads.Scheduling;

namespace Skein.Jobs.Workers;

/// <summary>
/// The job's first ranks, which train a network exactly as a job of only those ranks would. The others wait. They then help to score the
/// model of a table, whose rows they hold; any other model is not worth sending over a link that was too slow for its gradients.
/// </summary>
internal sealed class NetworkTeam(FitTeams teams, bool isTable) : IAsyncDisposable
{
    private readonly List<IDisposable> copies = [];

    /// <summary>All ranks of the job.</summary>
    public ProcessGroup Everyone => teams.Everyone;

    /// <summary>Whether this rank fits.</summary>
    public bool IsMember => teams.IsFirst;

    /// <summary>Whether the other ranks receive the model and score their shares. Otherwise they wait until it is saved.</summary>
    public bool IsHelpedToScore => isTable;

    /// <summary>The team's copy of a table's rows; null if it uses the worker's data.</summary>
    public TrainingData? Splits { get; private set; }

    public FitWatch Watch { get; private set; } = null!;

    /// <summary>Gives the team a copy of a table's rows. All ranks call it.</summary>
    public void CopyRows(TrainingData splits) => Splits = isTable ? splits.CopyToFirst(teams, copies) : null;

    /// <summary>Returns the worker as a member of the team, or as a rank that waits for it. The members call it together.</summary>
    public async Task<Worker> EnterAsync(Worker worker, FitWatch watch)
    {
        Watch = watch;
        if (!IsMember) return worker with { Team = this };
        worker = worker with { Team = this, Group = teams.Own };
        if (IsHelpedToScore || worker.Data.RowPartition is null) return worker;

        // The waiting ranks have decoded some of the divided images, so the team divides the files again.
        TaskData reread = JobResolver.PrepareData(worker.Options with { Resolved = new() }, worker.Group).Data;
        copies.Add(reread);
        await reread.LoadAsync(watch.Token);
        return worker with { Options = worker.Options with { Data = reread } };
    }

    /// <summary>Gives every rank's model the state of rank 0's, and returns how its epoch was chosen. All ranks call it.</summary>
    public ScoreContext ShareModel(ScoreContext local)
    {
        foreach (Tensor value in local.Model.state_dict().Values.Where(static value => value.numel() > 0))
        {
            Everyone.Broadcast(value, root: 0);
        }

        bool choseEpoch = local.Peers.Concat(local.ChoseEpoch)[0];
        byte[] ofEpochs = Everyone.BroadcastBytes(local.Epochs?.State ?? [], root: 0);
        EpochChoice? epochs = ofEpochs.Length == 0 ? null : EpochChoice.For(local.Data);
        epochs?.State = ofEpochs;
        return local with { ChoseEpoch = choseEpoch, Epochs = epochs };
    }

    public ValueTask DisposeAsync()
    {
        foreach (IDisposable copy in copies) copy.Dispose();
        teams.Dispose();
        return ValueTask.CompletedTask;
    }
}
