using System.Diagnostics.CodeAnalysis;
using System.Globalization;
using Skein.Core;
using Skein.Training.Loop;
using Skein.Training.Strategies;
using TorchSharp.Modules;

namespace Skein.Training.Launched;

/// <summary>
/// Makes a <see cref="Trainer{TBatch}"/> in a launched program follow the launcher. A trainer without a strategy joins the launcher's ranks
/// in its first call, and takes the launcher's strategy. In an elastic job, <see cref="ElasticCalls"/> does that in every generation.
/// </summary>
/// <param name="job">The launcher's job.</param>
/// <param name="state">The trainer's state.</param>
[SuppressMessage("Design", "CA1001", Justification = "A Trainer has no end. The job releases it when its model is disposed.")]
internal sealed class LaunchedTrainer(LaunchedJob job, TrainerState state)
{
    private const string Remedy =
        "All ranks train a Trainer without a Strategy together, so each must make the same calls; for a model of one rank alone, set "
        + "Strategy = new SingleProcess()";

    private ElasticCalls? elastic;
    private ProcessGroup? group;

    /// <summary>The trainer's place in the order of first calls, from 1; 0 before its first call.</summary>
    public int Number { get; private set; }

    /// <summary>Whether the trainer still has to join the launcher's ranks.</summary>
    public bool MustJoin => Follows && Number == 0;

    /// <summary>Whether this process is going to be the main rank.</summary>
    public bool StartsAsMain => job.Options is { Rank: 0, Restarts: 0 };

    public bool IsElastic => Follows && job.Options.Elastic is not null;

    public bool IsModelDisposed => state.Model.parameters().Any(static parameter => parameter.IsInvalid);

    private bool Follows => !state.HasOwnStrategy && !IsAlone;

    private bool IsAlone => job.Strategy is null && !LaunchedStrategy.HasServers && job.Options is { WorldSize: 1, Elastic: null };

    /// <summary>Applies the launcher's precision, and refuses its options if they contradict the trainer's own.</summary>
    /// <param name="isSupervised">Whether an <c>ElasticTrainer</c> runs the fit.</param>
    /// <exception cref="NotSupportedException">An option cannot be followed.</exception>
    public void PrepareFit(bool isSupervised)
    {
        Strategy strategy = state.Strategy;
        if (state.HasOwnStrategy)
        {
            // Such a trainer is meant to be apart from the job, whose options are for the program's other training.
            if (strategy is SingleProcess || !strategy.Others.Groups.All(IsOfJob)) return;
            CheckOwnStrategy(strategy, isSupervised);
        }

        strategy.LoopCheck.FollowsLauncher = true;
        if (job.Precision is not { } name) return;
        WorkerEvents.Report(WorkerEventKind.PrecisionRead);
        MixedPrecision? launched = LaunchedStrategy.ParsePrecision(name);
        if (state.Precision is null) state.Precision = launched;
        if (state.Precision?.Type == launched?.Type) return;
        throw StopExit.Refuse($"--precision is {name}, but the Trainer has another MixedPrecision: remove one of the two");

        // Only skein launch has these options. Other launchers' variables need not be valid for a program that joins in its own way.
        bool IsOfJob(ProcessGroup ranks) =>
            (job.Strategy is not null || job.Precision is not null || LaunchedStrategy.IsElastic) && job.Contains(ranks);
    }

    /// <summary>Runs a fit, an evaluation or a prediction with the launcher's ranks. Collective.</summary>
    /// <param name="name">The kind of call.</param>
    /// <param name="call">Makes the call with the trainer's current strategy. A fit returns null if it pauses for new ranks.</param>
    /// <param name="cancellationToken">Cancels the wait for the other ranks.</param>
    public async Task<T> RunAsync<T>(string name, Func<Task<T>> call, CancellationToken cancellationToken)
    {
        if (!Follows || job.IsRunning(this)) return await call().ConfigureAwait(false);
        RefuseServers();
        using IDisposable running = job.BeginCall(this);
        if (Number == 0) Number = await job.AddAsync(this).ConfigureAwait(false);
        if (IsElastic)
        {
            elastic ??= new ElasticCalls(job, this, state);
            return await elastic.RunAsync(name, call, cancellationToken).ConfigureAwait(false);
        }

        try
        {
            if (group is null) await JoinAsync(cancellationToken).ConfigureAwait(false);
            await TrainingThread.Run($"skein-meet-{group!.Rank}", () => CheckSameCall(group, name)).ConfigureAwait(false);
        }
        catch (SkeinException error) when (error is PeerLostException or CollectiveTimeoutException or CollectiveMismatchException)
        {
            throw new RendezvousException($"not every rank has come to {name}: {error.Message.TrimEnd('.')}. {Remedy}", error);
        }

        return await call().ConfigureAwait(false);
    }

    /// <summary>Gives the trainer the launcher's strategy over a group, unless it has its own.</summary>
    /// <param name="ranks">The group.</param>
    /// <param name="isFirst">Whether no rank has trained yet, so that all optimizers have their initial settings.</param>
    public void UseGroup(ProcessGroup ranks, bool isFirst)
    {
        if (!Follows) return;
        state.Strategy = (job.Strategy ?? new LaunchedStrategy()).Create(ranks);
        state.Strategy.SetupRemedy = Remedy;
        state.Strategy.LoopCheck.FollowsLauncher = true;
        state.OptimizerBound = isFirst ? CheckSameOptimizer : null;
    }

    /// <summary>Checks that all ranks are in the same call of the same trainer, with the same options. Collective.</summary>
    public bool CheckSameCall(ProcessGroup ranks, string name)
    {
        string[] calls = ranks.GatherObjects($"{name} with Trainer {Number}");
        int other = Array.FindIndex(calls, call => call != calls[0]);
        if (other > 0) throw new InvalidOperationException($"rank 0 is about to {calls[0]}, but rank {other} to {calls[other]}. {Remedy}");
        if (LaunchedStrategy.FindDifference(ranks) is { } difference) throw StopExit.Refuse(difference);
        return true;
    }

    /// <summary>Frees the strategy, once the program has disposed the model.</summary>
    public ValueTask ReleaseAsync() => elastic?.DisposeAsync() ?? DisposeStrategyAsync();

    /// <summary>Disposes the strategy, unless it would have to give a disposed model its weights back.</summary>
    public ValueTask DisposeStrategyAsync() =>
        state.Strategy.ShardsParameters && IsModelDisposed ? ValueTask.CompletedTask : state.Strategy.DisposeAsync();

    private async Task JoinAsync(CancellationToken cancellationToken)
    {
        ProcessGroup ranks = job.Group ?? job.ProgramsGroup
            ?? (job.Group = await ProcessGroup.InitializeAsync(job.Options, cancellationToken).ConfigureAwait(false));
        UseGroup(ranks, isFirst: true);
        group = ranks;
    }

    private static void RefuseServers()
    {
        if (!LaunchedStrategy.HasServers) return;
        throw StopExit.Refuse(
            "--servers needs a Trainer with Strategy = await ParameterServerStrategy.JoinAsync(): set that, or remove --servers");
    }

    private void CheckOwnStrategy(Strategy strategy, bool isSupervised)
    {
        string own = $"the Trainer has its own Strategy, a {strategy.GetType().Name}";
        if (job.Strategy?.Describes(strategy) == false)
        {
            throw StopExit.Refuse($"{own}, so it cannot follow --strategy and its settings: remove those options, or the Strategy");
        }

        // Parameter servers and push gossip have no group, and survive the loss of a worker in their own way.
        if (!LaunchedStrategy.IsElastic || isSupervised || strategy.Others.Groups.Count == 0) return;
        throw StopExit.Refuse(
            $"{own}, whose ranks are fixed, so it cannot follow --elastic: remove the Strategy, or use an ElasticTrainer");
    }

    // Ranks that are meant to try different hyperparameters would otherwise average their gradients, and so spoil each other's models.
    private void CheckSameOptimizer()
    {
        state.OptimizerBound = null;
        var optimizer = state.Optimizer.Current!;
        IEnumerable<string> groups = optimizer.ParamGroups.OfType<ParamGroup>().Select(static entry => Describe(entry.Options));
        TrainingSetupCheck.Check(state.Strategy, ("the optimizer", $"{optimizer.GetType().Name} ({string.Join("; ", groups)})"));

        static string Describe(OptimizerOptions options)
        {
            var fields = options.GetType().GetFields().Select(field => (field.Name, Value: field.GetValue(options)));
            IEnumerable<string> settings = fields.Prepend(("rate", options.LearningRate))
                .Select(static setting => string.Create(CultureInfo.InvariantCulture, $"{setting.Item1} {setting.Item2:G6}"));
            return string.Join(", ", settings);
        }
    }
}
