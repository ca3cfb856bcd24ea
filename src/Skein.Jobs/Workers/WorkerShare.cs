using Skein.Training.Data;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Recovery;

namespace Skein.Jobs.Workers;

/// <summary>Mixes a worker's share of divided data, or connects it to the other shares, for the strategies that need it.</summary>
internal sealed class WorkerShare : IDisposable
{
    private readonly RowDealer? dealer;
    private readonly SampleLinks? links;

    public WorkerShare(Worker worker)
    {
        Training = worker.Data;
        if (worker.Data.RowPartition is not null && worker.Options.Strategy.Traits.FetchesSamples)
        {
            links = FetchedDataset.Serve(worker.Data, worker.Group!);
            Training = new FetchedDataset(worker.Data, links);
            return;
        }

        // Images are compared while they are read, instead of being mixed.
        if (worker.Data is { RowPartition: null } or IMovableRows) return;
        ReadingGroup peers = SharedReading.Of(worker.Group);
        var common = new SampleMixing<(Tensor Features, Tensor Labels)>
        {
            IsAlwaysNeeded = worker.Options.Strategy.NeedsAlikeShares,
            CompareRanges = () => RangeComparison.AreAlike(Training, peers),
        };
        if (worker.Data is TokenDataset tokens)
        {
            Mixing = common with { Exchange = new TokenExchange(tokens, peers) };
        }
        else if (RowLoans.CanMove(worker.Data))
        {
            dealer = new RowDealer(worker.Data, peers, DataCache.Default.Folder);
            Mixing = common with { DealRows = dealer.Deal };
        }
    }

    /// <summary>The data to fit.</summary>
    public Dataset<(Tensor Features, Tensor Labels)> Training { get; }

    /// <summary>Null unless the training data is a divided table or corpus.</summary>
    public SampleMixing<(Tensor Features, Tensor Labels)>? Mixing { get; }

    /// <summary>Raises a note if the job leaves large data undivided.</summary>
    public static void NoteUndivided(Worker worker)
    {
        if (worker.Options.WorldSize == 1 || worker.Data is not { IsLarge: true, RowPartition: null }) return;
        string? reason = worker.Options.Strategy.WhyUndivided;
        if (worker.Data is TokenDataset && worker.Options.Data.Options.Group.Size > 1)
        {
            reason ??= "a sharded or cross-validated classifier cannot divide its texts: use --strategy ddp without --folds";
        }

        if (reason is not null) NoticeLog.Raise(NoticeCode.UndividedRows, $"every worker needs all of the data, because {reason}");
    }

    /// <summary>Ends any wait for another worker's samples. Thread-safe.</summary>
    public void Abandon(string reason) => links?.Abandon(reason);

    public void Dispose()
    {
        links?.Dispose();
        dealer?.Dispose();
    }
}
