using Skein.Training.Checkpointing;
using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The layout of a model that each rank has as a whole.</content>
public abstract partial class Strategy
{
    private sealed class ReplicatedLayout(Strategy strategy) : IModelLayout
    {
        public bool OptimizesPieces => false;

        public bool ForwardIsCollective => false;

        public IReadOnlyList<Parameter> GetOptimizedParameters(bool byName = false) => strategy.OptimizedOf(strategy.Trained);

        public IReadOnlyList<ParameterHolder> Holders(nn.Module model)
        {
            strategy.masters?.TakeWrites();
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
            var whole = Placement.Whole(entry.Parameter.shape);
            Placement placement = strategy.HasLocalParameters
                ? new Placement(whole.Slice, StateRule.Averaged, strategy.Rank, strategy.WorldSize)
                : whole;
            return ParameterHolder.Of(entry.Name, entry.Parameter, placement) with { Parameter = strategy.OptimizedOf(entry.Parameter) };
        }
    }
}
