using Skein.Collectives;

namespace Skein.Jobs;

/// <summary>An elastic worker's data. A rank's share depends on the number of ranks, so each generation divides the rows again.</summary>
internal sealed class ElasticData(TrainOptions options) : IDisposable
{
    private (int, (uint?, string?))? trained;

    /// <summary>The job with the latest generation's size and data.</summary>
    public TrainOptions Options { get; private set; } = options;

    /// <summary>Moves to a new generation, once nothing uses the previous one's data. Collective.</summary>
    /// <exception cref="UsageException">The data is bad, or has changed since the previous generation.</exception>
    public async Task EnterAsync(ProcessGroup group, CancellationToken cancellationToken)
    {
        Options = JobResolver.Resize(Options, group.WorldSize);
        if (!WorkerData.IsReadTogether(Options)) return;
        Dispose();
        Options = WorkerData.Prepare(Options, group);
        // A rank that has trained must still save its state after a SIGTERM.
        Options = await WorkerData.LoadAsync(Options, trained is null ? cancellationToken : CancellationToken.None);
        var loaded = (Options.Data!.Rows, Options.Data.Identity);
        if ((trained ??= loaded) == loaded) return;
        throw new UsageException(
            $"{Options.Spec.Workload} has changed since the job started, and an elastic job reads it again when its workers change: "
            + "restore the data and pass --resume, or start a new run");
    }

    public void Dispose() => Options.Data?.Dispose();
}
