using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;
using OptimizerState = Skein.Training.Optimizers.OptimizerState;

namespace Skein.Training.Strategies.Auto;

/// <summary>
/// Averages the optimizer state over the ranks when training switches from local SGD back to data parallelism. Otherwise equal gradients
/// would give different updates.
/// </summary>
internal static class OptimizerAverage
{
    /// <summary>Replaces every rank's optimizer state by the mean over the ranks. Step counts are rounded. Collective.</summary>
    public static void AllReduceState(ProcessGroup group, optim.Optimizer optimizer, IReadOnlyList<ParameterHolder> holders)
    {
        ParameterHolder[] trained = [.. holders.Where(static holder => holder.IsTrained)];
        // A rank that has not yet used a parameter may lack its momentum, which then counts as zero.
        string[] localFields = ListFields(optimizer, trained);
        HashSet<string> fields = [.. group.GatherObjects(localFields).SelectMany(static names => names)];
        foreach (StateTensor part in OptimizerState.Of(optimizer, trained, fields))
        {
            using DisposeScope scope = NewDisposeScope();
            using var noGradient = no_grad();
            using Tensor value = part.Value;
            bool isCount = value.is_integral();
            Tensor mean = HostStaging.ToHost(value.to(isCount ? float64 : value.dtype, copy: true)).view(-1);
            group.AllReduce(mean, ReduceOperation.Average);
            part.Take(isCount ? mean.round_() : mean);
        }
    }

    /// <summary>Returns the names of the state that this rank's optimizer has, such as <c>exp_avg</c>.</summary>
    private static string[] ListFields(optim.Optimizer optimizer, ParameterHolder[] holders)
    {
        HashSet<string> fields = [];
        foreach (StateTensor part in OptimizerState.Of(optimizer, holders))
        {
            fields.Add(part.Kind[StateTensor.Optimizer.Length..]);
            part.Value.Dispose();
        }

        return [.. fields];
    }
}
