using Skein.Training.Checks;
using Skein.Training.Loop;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Checks a strategy on your own model, data and loop, without a cluster: trains in one process and on several ranks, which are threads of
/// this process, and compares every rank's parameters and buffers with those of the single process.
/// </summary>
/// <remarks>
/// Train for a few steps, including an incomplete last batch, with your real optimizer: sharding can change a custom one. Adam and Muon
/// magnify the rounding errors of gradients near zero, and may need a larger <see cref="StrategyCheckOptions.Tolerance"/>.
/// The threads share LibTorch's random generator, so create the data beforehand, and turn off dropout and other random draws. Batch norm
/// equals one process only as <see cref="SyncBatchNorm"/>. The process needs memory for all ranks.
/// <para>
/// The ranks overlap communication with the backward pass, as on several hosts. An <see cref="AutoStrategy"/> trains once more with each
/// kind of lossy method. With SGD, <c>int8</c> and local steps must stay within <see cref="StrategyCheckOptions.LossyTolerance"/>. Other
/// optimizers, and the noisy <c>qsgd:4</c>, must only stay finite.
/// </para>
/// </remarks>
public static class StrategyCheck
{
    /// <summary>Trains with <see cref="SingleProcess"/> and then on <paramref name="ranks"/> ranks, and compares the models.</summary>
    /// <param name="ranks">The number of ranks, 1 or more.</param>
    /// <param name="createStrategy">Creates a rank's strategy, as in <c>group => new DataParallel(group)</c>. It is disposed.</param>
    /// <param name="createModel">Creates a new model, after the check has seeded the generator. The check disposes it.</param>
    /// <param name="train">
    /// Trains the given model with the given strategy, by a <see cref="Trainer"/> or by a custom training loop that ends with
    /// <see cref="Strategy.Complete"/>. It also receives the rank's process group. All ranks call it at once, each on its own thread.
    /// </param>
    /// <param name="options">The tolerance and the timeout, or null for the defaults.</param>
    /// <param name="cancellationToken">Ends the check, and the ranks at their next collective.</param>
    /// <returns>The verdict. An error on a rank is part of it, but an error of the single process is thrown.</returns>
    /// <exception cref="InvalidOperationException">
    /// A comparison would prove nothing, because <paramref name="train"/> ignores the strategy, hardly changes the model, diverges or
    /// resumes another run's checkpoint; or the program runs under the launcher's checkpoint options.
    /// </exception>
    /// <exception cref="TimeoutException">A training run took longer than <see cref="StrategyCheckOptions.Timeout"/>.</exception>
    public static Task<StrategyCheckResult> RunAsync<TModel>(
        int ranks, Func<ProcessGroup, Strategy> createStrategy, Func<TModel> createModel, Func<TModel, Strategy, ProcessGroup, Task> train,
        StrategyCheckOptions? options = null, CancellationToken cancellationToken = default)
        where TModel : nn.Module
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(ranks, 1);
        ArgumentNullException.ThrowIfNull(createStrategy);
        return RunAsync(
            new MeshShape(data: ranks), (mesh, _) => createStrategy(mesh[MeshShape.Data]), createModel, train, options, cancellationToken);
    }

    /// <summary>
    /// Trains with <see cref="SingleProcess"/> and then on a device mesh, and compares the models. Results and errors are those of the
    /// overload that takes a number of ranks.
    /// </summary>
    /// <param name="shape">The shape of the mesh, which gives the number of ranks.</param>
    /// <param name="createStrategy">Creates a rank's strategy, usually by <see cref="MeshStrategy.Create"/>. The check disposes it.</param>
    /// <param name="createModel">Creates a new model, after the check has seeded the generator. The check disposes it.</param>
    /// <param name="train">Trains the given model with the given strategy. It also receives the group of the mesh's data axis.</param>
    /// <param name="options">The tolerance and the timeout, or null for the defaults.</param>
    /// <param name="cancellationToken">Ends the check, and the ranks at their next collective.</param>
    public static Task<StrategyCheckResult> RunAsync<TModel>(
        MeshShape shape, Func<DeviceMesh, TModel, Strategy> createStrategy, Func<TModel> createModel,
        Func<TModel, Strategy, ProcessGroup, Task> train, StrategyCheckOptions? options = null,
        CancellationToken cancellationToken = default)
        where TModel : nn.Module
    {
        ArgumentNullException.ThrowIfNull(shape);
        ArgumentNullException.ThrowIfNull(createStrategy);
        ArgumentNullException.ThrowIfNull(createModel);
        ArgumentNullException.ThrowIfNull(train);
        if (LauncherCheckpoints.AreRequested)
        {
            throw new InvalidOperationException(
                "the check's trainers would save to and resume from the job's checkpoints (SKEIN_CHECKPOINT_DIR): run the check without "
                + "the launcher's checkpoint options");
        }

        var training = new CheckedTraining<TModel>(shape, createStrategy, createModel, train, options ?? new StrategyCheckOptions());
        return training.CompareAsync(cancellationToken);
    }
}

/// <summary>Settings for a <see cref="StrategyCheck"/>. Immutable.</summary>
public sealed record StrategyCheckOptions
{
    /// <summary>
    /// The difference that still counts as equal, beyond float32 rounding, as a fraction of the largest change that training made to the
    /// same parameter or buffer; 0 or more. Default 0.001. Half precision needs more.
    /// </summary>
    /// <exception cref="ArgumentOutOfRangeException">The value is negative or NaN.</exception>
    public double Tolerance
    {
        get;
        init
        {
            ArgumentOutOfRangeException.ThrowIfLessThan(value, 0, nameof(Tolerance));
            field = value;
        }
    } = 1e-3;

    /// <summary>
    /// The error that a lossy method of an <see cref="AutoStrategy"/> may cause, as a fraction of the change that training made to all
    /// parameters, both by their L2 norm; 0 or more. It applies only to SGD, with or without momentum. Default 0.25.
    /// </summary>
    /// <exception cref="ArgumentOutOfRangeException">The value is negative or NaN.</exception>
    public double LossyTolerance
    {
        get;
        init
        {
            ArgumentOutOfRangeException.ThrowIfLessThan(value, 0, nameof(LossyTolerance));
            field = value;
        }
    } = 0.25;

    /// <summary>The time allowed for each training, greater than 0. Default 5 minutes.</summary>
    /// <exception cref="ArgumentOutOfRangeException">The value is not positive.</exception>
    public TimeSpan Timeout
    {
        get;
        init
        {
            ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(value, TimeSpan.Zero, nameof(Timeout));
            field = value;
        }
    } = TimeSpan.FromMinutes(5);
}
