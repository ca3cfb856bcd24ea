using Skein.Jobs.Results;

namespace Skein.Jobs.Strategies;

/// <summary>A strategy whose worker has joined the job, and what the command asks of it. Owns the strategy and what is beneath.</summary>
/// <param name="worker">The worker.</param>
/// <param name="strategy">The strategy.</param>
internal sealed class JoinedStrategy(Worker worker, Strategy strategy) : IAsyncDisposable
{
    public Strategy Strategy => strategy;

    /// <summary>The line to write on stderr before training; null: nothing.</summary>
    public string? Notice { get; init; }

    /// <summary>Returns what the strategy has chosen by itself, and may change while it trains; null: nothing.</summary>
    public Func<string?> Choice { get; init; } = static () => null;

    /// <summary>The function that makes the optimizer over parameters.</summary>
    public Func<OptimizedParameters, optim.Optimizer> CreateOptimizer { get; init; } =
        parameters => OptimizerChoice.Create(worker.Options, parameters);

    /// <summary>Adds the strategy's callbacks and state to the new trainer; null for none.</summary>
    public Action<Trainer>? Configure { get; init; }

    /// <summary>Returns the bytes that this worker has sent so far.</summary>
    public Func<long> BytesSent { get; init; } = () => worker.Group?.BytesSent ?? 0;

    /// <summary>Adds its part of the summary, on rank 0 after training, from what training cost each rank.</summary>
    public Func<TrainSummary, IReadOnlyList<RankUsage>, CancellationToken, Task<TrainSummary>> ReportAsync { get; init; } =
        static (summary, _, _) => Task.FromResult(summary);

    /// <summary>Sets <see cref="ReportAsync"/> where the strategy alone says all.</summary>
    public Func<TrainSummary, TrainSummary> Report
    {
        init => ReportAsync = (summary, _, _) => Task.FromResult(value(summary));
    }

    /// <summary>The mesh or group on which the strategy works; disposed after it.</summary>
    public IAsyncDisposable? Beneath { get; init; }

    /// <inheritdoc/>
    public async ValueTask DisposeAsync()
    {
        strategy.Dispose();
        if (Beneath is not null) await Beneath.DisposeAsync();
    }
}
