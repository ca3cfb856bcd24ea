using Skein.Data;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Language;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Decides whether a job's workers divide large data, and mixes their shares for the strategies that need it.</summary>
internal sealed class WorkerShare : IDisposable
{
    private readonly RowDealer? dealer;

    public WorkerShare(Worker worker)
    {
        // Images are compared while they are read, instead of being mixed.
        if (worker.Data is { Division: null } or IMovableRows) return;
        ReadingGroup peers = SharedReading.Of(worker.Group);
        bool isAlwaysNeeded = worker.Options.Strategy.NeedsAlikeShares;
        if (worker.Data is TokenDataset tokens)
        {
            Mixing = new() { IsAlwaysNeeded = isAlwaysNeeded, Exchange = new TokenExchange(tokens, peers) };
        }
        else if (RowLoans.CanMove(worker.Data))
        {
            dealer = new RowDealer(worker.Data, peers, DataCache.Default.Folder);
            Mixing = new() { IsAlwaysNeeded = isAlwaysNeeded, DealRows = dealer.Deal };
        }
    }

    /// <summary>Null unless the training data is a divided table or corpus.</summary>
    public SampleMixing<(Tensor Features, Tensor Labels)>? Mixing { get; }

    /// <summary>Returns the reason why each of a job's workers needs all samples, with the remedy; null if it needs its share.</summary>
    public static string? FindWhyUndivided(TrainOptions job)
    {
        if (job.Strategy.WhyUndivided is { } reason) return reason;
        // The result of a lossy strategy depends on which worker computes a sample.
        bool keepsSlices = job.Resolved.IsOfEarlierRelease && !job.Strategy.IsExact;
        return keepsSlices ? $"--strategy {job.Strategy.Name} did not divide data under this run's data rules: start a new run" : null;
    }

    /// <summary>Raises a note if the strategy leaves large data undivided.</summary>
    public static void NoteUndivided(Worker worker)
    {
        if (worker.Options.WorldSize == 1 || !worker.Data.IsLarge || FindWhyUndivided(worker.Options) is not { } reason) return;
        NoticeLog.Raise(NoticeCode.UndividedRows, $"every worker needs all of the data, because {reason}");
    }

    public void Dispose() => dealer?.Dispose();
}
