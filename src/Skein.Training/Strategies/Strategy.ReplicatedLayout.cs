using Skein.Training.Checkpointing;
using Skein.Training.Optimizers;
using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The default <see cref="IModelLayout"/>.</content>
public abstract partial class Strategy
{
    /// <summary>Every rank holds the full model, as in DDP. The optimizer updates the parameters or their FP32 master weights.</summary>
    private sealed class ReplicatedLayout(Strategy strategy) : IModelLayout
    {
        public bool OptimizesPieces => false;

        public bool ForwardIsCollective => false;

        public IReadOnlyList<Parameter> GetOptimizedParameters(bool byName = false) => strategy.OptimizedOf(strategy.Trained);

        public IReadOnlyList<ParameterHolder> Holders(nn.Module model)
        {
            strategy.masters?.CopyFromModelIfWritten();
            return [.. ModelParameters.Of(model).Select(HolderOf)];
        }

        public IEnumerable<(string Name, Tensor Value)> Parameters(nn.Module model) =>
            model.named_parameters().Select(static entry => (entry.name, (Tensor)entry.parameter));

        public double SquaredGradientNorm(Func<Parameter, double> weight) => Gradients.SquaredNorm(WeighGradients(weight));

        public Tensor EnqueueSquaredGradientNorm(Func<Parameter, double> weight, Device gpu) =>
            Gradients.SquaredNormOnDevice(WeighGradients(weight), gpu);

        private IEnumerable<(Tensor?, double)> WeighGradients(Func<Parameter, double> weight) =>
            strategy.Trained.Select(parameter => (strategy.OptimizedOf(parameter).grad, weight(parameter)));

        private ParameterHolder HolderOf(NamedParameter entry)
        {
            var full = Placement.Whole(entry.Parameter.shape);
            // Under local SGD the replicas differ, so a checkpoint stores each rank's copy.
            Placement placement = strategy.HasLocalParameters
                ? new Placement(full.Slice, StateRule.Averaged, strategy.Rank, strategy.WorldSize)
                : full;
            return ParameterHolder.Of(entry.Name, entry.Parameter, placement) with { Parameter = strategy.OptimizedOf(entry.Parameter) };
        }
    }
}
