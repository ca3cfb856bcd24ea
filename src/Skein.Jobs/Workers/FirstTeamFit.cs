using Skein.Collectives;
using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Scheduling;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>
/// Trains a network on the job's first ranks, exactly as a job of only those ranks would. The others wait. They then help to score the
/// model of a table, whose rows they hold; any other model is not worth sending over a link that was too slow for its gradients.
/// </summary>
internal sealed class FirstTeamFit(ProcessGroup everyone, TrainingData? splits, FitWatch watch) : IFirstTeam
{
    public ProcessGroup Everyone => everyone;

    public TrainingData? Splits => splits;

    public bool IsHelpedToScore => splits is not null;

    /// <summary>Trains, scores and saves, and returns the summary on rank 0. All ranks call it.</summary>
    public static async Task<TrainSummary?> RunAsync(Worker worker, Interruption interruption)
    {
        List<IDisposable> copies = [];
        try
        {
            using var teams = FitTeams.Split(worker.Group!, worker.FitWorkers!.Value);
            bool isTable = worker.Options.Task.Traits.EncodesRows;
            TrainingData? splits = isTable ? worker.Splits.CopyToFirst(teams, copies) : null;
            using var watch = FitWatch.Start(teams.Everyone, interruption.Token);
            using IDisposable? save = TrainWorker.SaveOnSignal(watch.RequestCheckpoint, interruption);
            if (teams.IsFirst)
            {
                var team = new FirstTeamFit(teams.Everyone, splits, watch);
                return await FitAsync(worker with { Group = teams.Own, FirstTeam = team }, watch);
            }

            watch.Finish();
            WorkerFit.ShareNotices(worker.Group);
            if (isTable) HelpToScore(worker);
            return null;
        }
        finally
        {
            foreach (IDisposable copy in copies) copy.Dispose();
        }
    }

    /// <summary>Gives every rank's model the state of rank 0's, and returns how its epoch was chosen. Collective.</summary>
    public static ScoreContext ShareModel(ProcessGroup everyone, ScoreContext own)
    {
        foreach (Tensor value in own.Model.state_dict().Values.Where(static value => value.numel() > 0))
        {
            everyone.Broadcast(value.bytes, root: 0);
        }

        bool choseEpoch = own.Peers.Concat(own.ChoseEpoch)[0];
        byte[] ofEpochs = everyone.BroadcastBytes(own.Epochs?.State ?? [], root: 0);
        EpochChoice? epochs = ofEpochs.Length == 0 ? null : EpochChoice.For(own.Data);
        epochs?.State = ofEpochs;
        return own with { ChoseEpoch = choseEpoch, Epochs = epochs };
    }

    public void Begin() => watch.Begin();

    public void Finish() => watch.Finish();

    private static async Task<TrainSummary?> FitAsync(Worker worker, FitWatch watch)
    {
        try
        {
            // The waiting ranks have decoded some of the divided images, so the team divides the files again.
            bool lacksSamples = worker.FirstTeam!.Splits is null && worker.Data.Division is not null;
            using TaskData? reread = lacksSamples ? JobResolver.PrepareData(worker.Options, worker.Group).Data : null;
            if (reread is not null)
            {
                await reread.LoadAsync(watch.Token);
                worker = worker with { Options = worker.Options with { Data = reread } };
            }

            await using NetworkFit training = await NetworkFit.JoinAsync(worker, watch.Token);
            watch.Saving = training.RequestCheckpoint;
            return await TrainAndReportAsync(training, watch);
        }
        catch (Exception error)
        {
            watch.Fail(error);
            throw;
        }
    }

    private static async Task<TrainSummary?> TrainAndReportAsync(NetworkFit training, FitWatch watch)
    {
        try
        {
            TrainingReport report = await training.FitAsync(watch.Token);
            return await training.ReportAsync(report, null, watch.Token);
        }
        catch (Exception error) when (watch.IsFailureWithSoundState(error))
        {
            training.SaveAfterFailure();
            throw;
        }
    }

    // The collectives of WorkerFit.ReportAsync and NetworkFit.SaveAsync that follow the fit.
    private static void HelpToScore(Worker worker)
    {
        TrainOptions options = worker.Options;
        TaskData data = options.Data!;
        var peers = new SharedReading(worker.Group!);
        data.Record(peers);
        using nn.Module<Tensor, Tensor> model = data.CreateModel(options.Model);
        LoraSettings.Apply(options.Lora, model);
        var context = new ScoreContext(data, data.Describe(options.Model), model, peers) { Folds = worker.Folds };
        SavedModel.Write(null, ShareModel(worker.Group!, context), options.Phases);
    }
}
