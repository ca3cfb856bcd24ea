using TorchSharp.Modules;
using static TorchSharp.torch;
using Layer = TorchSharp.torch.nn.Module<TorchSharp.torch.Tensor, TorchSharp.torch.Tensor>;

namespace Skein.Training.Telemetry;

/// <summary>Counts the FLOPs of a model's convolutions and linear layers, as PyTorch's <c>FlopCounterMode</c> does.</summary>
internal static class LayerFlops
{
    /// <summary>Returns the FLOPs of one sample's forward and backward pass. It passes an empty batch, and so computes nothing.</summary>
    /// <param name="model">An undivided float32 model without transposed convolutions.</param>
    /// <param name="sampleShape">The shape of its input, without the batch.</param>
    public static double Count(Layer model, IEnumerable<long> sampleShape)
    {
        double flops = 0;
        List<Action> removers = [];
        using var scope = NewDisposeScope();
        using var gradients = enable_grad();
        // Batch norm would count the batch.
        bool wasTraining = model.training;
        model.eval();
        try
        {
            foreach (Convolution layer in ModuleTree.OfType<Convolution>(model)) Watch(layer, layer.weight);
            foreach (Linear layer in ModuleTree.OfType<Linear>(model)) Watch(layer, layer.weight);
            model.call(empty([0, .. sampleShape], float32, model.parameters().First().device));
            return flops;
        }
        finally
        {
            foreach (Action remove in removers) remove();
            model.train(wasTraining);
        }

        void Watch(Layer layer, Tensor weight)
        {
            var hook = layer.register_forward_hook((_, input, output) =>
            {
                // Each gradient takes as many operations as the forward pass.
                int passes = 1 + (weight.requires_grad ? 1 : 0) + (input.requires_grad ? 1 : 0);
                flops += 2 * passes * CountRow(output) * CountRow(weight);
                return output;
            });
            removers.Add(hook.remove);
        }
    }

    private static double CountRow(Tensor tensor) => tensor.shape.Skip(1).Aggregate(1.0, static (count, size) => count * size);
}
