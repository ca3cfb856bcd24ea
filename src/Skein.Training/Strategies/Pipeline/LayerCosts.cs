using System.Diagnostics;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Pipeline;

/// <summary>Estimates or measures the compute and memory cost of each layer, for balancing the stages of a pipeline.</summary>
internal static class LayerCosts
{
    private const int Repetitions = 3;

    // A parameter, its gradient, and Adam's two moments.
    private const int CopiesOfParameters = 4;

    /// <summary>Returns each layer's floating-point operations, and the bytes of its parameters, optimizer state and activations.</summary>
    /// <param name="layers">The model's layers, in order.</param>
    /// <param name="sample">
    /// A micro-batch to run through the layers. If null, each weight counts once, and activations do not count.
    /// </param>
    /// <param name="inFlight">The number of micro-batches whose activations a stage holds at once.</param>
    public static (double[] Costs, long[] Bytes) Estimate(IReadOnlyList<nn.Module<Tensor, Tensor>> layers, Tensor? sample, int inFlight)
    {
        double[] costs = [.. layers.Select(static layer =>
            1.0 + ModuleTree.All(layer).SelectMany(ListWeightMatrices).Sum(static matrix => 2.0 * matrix.numel()))];
        long[] bytes = [.. layers.Select(static layer => CopiesOfParameters * layer.parameters()
            .Sum(static parameter => parameter.numel() * parameter.ElementSize))];
        if (sample is null) return (costs, bytes);

        using var noGradient = no_grad();
        double cost = 0;
        long activationBytes = 0;
        foreach ((int index, nn.Module<Tensor, Tensor> layer) in layers.Index())
        {
            Action[] unhook = [.. ModuleTree.All(layer).OfType<nn.Module<Tensor, Tensor>>().Select(AddCountingHook)];
            cost = activationBytes = 0;
            try
            {
                sample = layer.call(sample);
            }
            finally
            {
                foreach (Action remove in unhook) remove();
            }

            costs[index] = cost;
            bytes[index] += inFlight * activationBytes;
        }

        return (costs, bytes);

        // Counts the module's work and output in the forward pass. Returns the action that removes the hook.
        Action AddCountingHook(nn.Module<Tensor, Tensor> module) => module.register_forward_hook((_, _, output) =>
        {
            // An output element costs one operation, plus a multiplication and an addition for each weight in one row of a matrix.
            cost += output.numel() + ListWeightMatrices(module).Sum(matrix => 2.0 * output.numel() * matrix.numel() / matrix.shape[0]);
            activationBytes += output.numel() * output.ElementSize;
            return output;
        }).remove;
    }

    /// <summary>
    /// Returns the seconds of each layer's forward and backward pass on <paramref name="sample"/>, as the minimum of several runs. Clears
    /// the parameters' gradients afterwards.
    /// </summary>
    public static double[] Measure(IReadOnlyList<nn.Module<Tensor, Tensor>> layers, Tensor sample)
    {
        var seconds = new double[layers.Count];
        Array.Fill(seconds, double.PositiveInfinity);
        for (int repetition = 0; repetition < Repetitions; repetition++)
        {
            using DisposeScope scope = NewDisposeScope();
            Tensor input = sample;
            for (int i = 0; i < layers.Count; i++)
            {
                long start = Stopwatch.GetTimestamp();
                input = input.is_floating_point() ? input.detach().requires_grad_(true) : input.detach();
                Tensor output = layers[i].call(input);
                if (output.requires_grad) output.backward([ones_like(output)]);
                // An accelerator runs kernels asynchronously; reading a result waits for them.
                if (!HostStaging.IsAddressable(output)) _ = output.sum().ReadNumber();
                seconds[i] = Math.Min(seconds[i], Stopwatch.GetElapsedTime(start).TotalSeconds);
                input = output;
            }
        }

        foreach (Parameter parameter in layers.SelectMany(static layer => layer.parameters())) parameter.grad = null;
        return seconds;
    }

    // An embedding's weights are looked up, not multiplied.
    private static IEnumerable<Parameter> ListWeightMatrices(nn.Module module) =>
        module is Embedding ? []
        : module.named_parameters(recurse: false).Select(static entry => entry.parameter).Where(static weight => weight.dim() >= 2);
}
