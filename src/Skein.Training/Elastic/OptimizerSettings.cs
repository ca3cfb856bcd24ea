using Skein.Collectives;
using Skein.Training.Optimizers;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>
/// Keeps the learning rate, momentum and other hyperparameters of a custom loop's optimizer equal on all ranks of an elastic job. A rank
/// that joined late has a scheduler that missed steps, and would otherwise apply the same gradients at another rate.
/// </summary>
internal sealed class OptimizerSettings : IAsyncDisposable
{
    private readonly ProcessGroup group;
    private readonly optim.Optimizer optimizer;
    private readonly int leader;

    /// <summary>Chooses as the leader the rank whose loop has missed the fewest steps. Collective.</summary>
    /// <param name="ranks">The process group.</param>
    /// <param name="optimizer">This rank's optimizer.</param>
    /// <param name="missedSteps">The number of the job's steps that this rank's loop did not run.</param>
    public OptimizerSettings(ProcessGroup ranks, optim.Optimizer optimizer, long missedSteps)
    {
        long[] missed = ranks.GatherObjects(missedSteps);
        this.optimizer = optimizer;
        leader = Array.IndexOf(missed, missed.Min());
        // A separate group, because the backward pass has already started all-reduces on the main one, and not equally many on each rank.
        group = ranks.SplitAsync(0, ranks.Rank).Block()!;
    }

    /// <summary>Whether the other ranks copy this rank's hyperparameters.</summary>
    public bool IsLeader => group.Rank == leader;

    /// <summary>Copies the leader's hyperparameters into this rank's optimizer. Collective.</summary>
    /// <returns>Whether a learning rate of this rank was different.</returns>
    public bool Synchronize()
    {
        Setting[] settings = [.. GroupSettings.List(optimizer)];
        double[] values = Array.ConvertAll(settings, static setting => setting.Read());
        double[] rates = ReadRates();
        group.Broadcast<double>(values, leader);
        foreach ((Setting setting, double value) in settings.Zip(values)) setting.Write(value);
        return !rates.SequenceEqual(ReadRates());
    }

    public ValueTask DisposeAsync() => group.DisposeAsync();

    private double[] ReadRates() => [.. optimizer.ParamGroups.Select(static paramGroup => paramGroup.LearningRate)];
}
