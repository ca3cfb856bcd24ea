using System.Reflection;
using Skein.Collectives;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>
/// Keeps the learning rate, momentum and other hyperparameters of a custom loop's optimizer equal on all ranks of a generation. A rank
/// that joined late has a scheduler that missed steps, and would otherwise apply the same gradients at another rate.
/// </summary>
internal sealed class OptimizerSettings : IAsyncDisposable
{
    private readonly ProcessGroup group;
    private readonly optim.Optimizer optimizer;
    private readonly int leader;
    private readonly FieldInfo[] fields;
    private double[] values = [];

    /// <summary>Elects the rank whose loop has missed the fewest steps. Collective.</summary>
    /// <param name="ranks">The generation.</param>
    /// <param name="optimizer">This rank's optimizer.</param>
    /// <param name="missedSteps">The number of the job's steps that this rank's loop did not run.</param>
    public OptimizerSettings(ProcessGroup ranks, optim.Optimizer optimizer, long missedSteps)
    {
        long[] missed = ranks.GatherObjects(missedSteps);
        (this.optimizer, leader) = (optimizer, Array.IndexOf(missed, missed.Min()));
        Type? options = optimizer.ParamGroups.OfType<ParamGroup>().FirstOrDefault()?.Options.GetType();
        IEnumerable<FieldInfo> all = options?.GetFields() ?? [];
        fields = [.. all.Where(static one => one.FieldType == typeof(double?)).OrderBy(static one => one.Name, StringComparer.Ordinal)];
        // A separate group, because the backward pass has already started all-reduces on the main one, and not equally many on each rank.
        group = ranks.SplitAsync(0, ranks.Rank).Block()!;
    }

    /// <summary>Whether the other ranks follow this one.</summary>
    public bool IsLeader => group.Rank == leader;

    /// <summary>Copies the leader's hyperparameters into this rank's optimizer. Collective.</summary>
    /// <returns>Whether a learning rate of this rank was different.</returns>
    public bool Synchronize()
    {
        int count = optimizer.ParamGroups.Count() * (1 + fields.Length), at = 0;
        if (values.Length != count) values = new double[count];
        foreach (ParamGroup own in optimizer.ParamGroups.OfType<ParamGroup>())
        {
            values[at++] = own.LearningRate;
            foreach (FieldInfo field in fields) values[at++] = (double?)field.GetValue(own.Options) ?? double.NaN;
        }

        group.Broadcast<double>(values, leader);
        (bool differed, at) = (false, 0);
        foreach (ParamGroup own in optimizer.ParamGroups.OfType<ParamGroup>())
        {
            differed |= own.LearningRate != values[at];
            own.LearningRate = values[at++];
            foreach (FieldInfo field in fields)
            {
                double value = values[at++];
                field.SetValue(own.Options, double.IsNaN(value) ? null : value);
            }
        }

        return differed;
    }

    public ValueTask DisposeAsync() => group.DisposeAsync();
}
