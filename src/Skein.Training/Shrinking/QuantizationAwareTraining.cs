using Skein.Training.Shrinking;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A trainer callback that simulates int8 inference during a fit, so that the weights adapt to it (Jacob et al. 2018, "Quantization and
/// training of neural networks for efficient integer-arithmetic-only inference"). Every linear and convolutional layer computes with a
/// rounded weight and input. Pass <see cref="Ranges"/> to the export.
/// </summary>
/// <remarks>
/// It works with every strategy, and the model is an ordinary float model again after the fit. The ranges are moving averages of each
/// global batch's extremes, and are saved in checkpoints. Ranks that do not step together, as in local SGD, keep their own ranges until the
/// fit ends, and all resume with the first rank's.
/// </remarks>
public sealed class QuantizationAwareTraining : ITrainerCallback
{
    private const double Momentum = 0.99, Unseen = -1;

    private readonly List<QuantizedLayer> quantized = [];
    private string[] paths = [];

    // Two values for each layer: the negated minimum and the maximum, so that both combine by taking the largest.
    private double[] ranges = [], observed = [];
    private double updates;

    /// <summary>The learned input range of each layer, by its name in <c>named_modules</c>. Equal on all ranks after a fit.</summary>
    public IReadOnlyDictionary<string, ActivationRange> Ranges =>
        paths.Index().Where(layer => HasRange(layer.Index)).ToDictionary(static layer => layer.Item, layer => RangeOf(layer.Index));

    /// <inheritdoc/>
    public void OnFitStart(FitContext fit)
    {
        ArgumentNullException.ThrowIfNull(fit);
        string[] found = [.. LayersOf(ModuleTree.Named(fit.Model).Prepend(("", fit.Model))).Select(static layer => layer.Path)];
        if (!paths.SequenceEqual(found))
        {
            (paths, ranges, observed, updates) = (found, new double[2 * found.Length], new double[2 * found.Length], 0);
            Array.Fill(ranges, Unseen);
        }

        Array.Fill(observed, Unseen);
        fit.ExtraState.Register("quantization.updates", () => updates, saved => updates = saved);
        foreach (int index in Enumerable.Range(0, ranges.Length))
        {
            string name = $"quantization.{paths[index / 2]}.{(index % 2 == 0 ? "negated_minimum" : "maximum")}";
            fit.ExtraState.Register(name, () => ranges[index], saved => ranges[index] = saved);
        }

        var running = fit.Strategy.Layout.ListLocalModules(fit.Model);
        foreach ((string path, nn.Module<Tensor, Tensor> layer) in LayersOf(running))
        {
            int index = Array.IndexOf(paths, path);
            if (index >= 0) quantized.Add(new QuantizedLayer(layer, input => Quantize(index, input, layer.training)));
        }
    }

    /// <inheritdoc/>
    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        ArgumentNullException.ThrowIfNull(fit);
        // Ranges change only between steps, so a step does not depend on how its batch is split among ranks and micro-batches.
        if (fit.Strategy.Traits.StepsInLockstep) TakeLargest(fit.Strategy, observed);

        // A short memory at first, when the activations change quickly.
        double momentum = Math.Min(Momentum, updates / (updates + 10));
        updates++;
        for (int i = 0; i < ranges.Length; i++)
        {
            if (observed[i] >= 0) ranges[i] = ranges[i] < 0 ? observed[i] : (momentum * ranges[i]) + ((1 - momentum) * observed[i]);
        }

        Array.Fill(observed, Unseen);
    }

    /// <inheritdoc/>
    public void OnFitEnd(FitContext fit, TrainingReport report)
    {
        ArgumentNullException.ThrowIfNull(fit);
        Detach();
        if (!fit.Strategy.Traits.StepsInLockstep) TakeLargest(fit.Strategy, ranges);
    }

    /// <inheritdoc/>
    public void OnFitInterrupted(FitContext fit, Exception? exception) => Detach();

    private static IEnumerable<(string Path, nn.Module<Tensor, Tensor> Layer)> LayersOf(IEnumerable<(string, nn.Module)> modules) => modules
        .Where(static entry => QuantizedLayer.Supports(entry.Item2))
        .DistinctBy(static entry => entry.Item2)
        .Select(static entry => (entry.Item1, (nn.Module<Tensor, Tensor>)entry.Item2));

    private static void TakeLargest(Strategy strategy, double[] values)
    {
        if (values.Length == 0) return;
        foreach (double[] other in strategy.Gather(values))
        {
            for (int i = 0; i < values.Length; i++) values[i] = Math.Max(values[i], other[i]);
        }
    }

    private bool HasRange(int layer) => ranges[2 * layer] + ranges[(2 * layer) + 1] > 1e-20;

    private ActivationRange RangeOf(int layer) => new(0 - (float)ranges[2 * layer], (float)ranges[(2 * layer) + 1]);

    private Tensor Quantize(int layer, Tensor input, bool isTraining)
    {
        if (isTraining && input.numel() > 0)
        {
            using var scope = NewDisposeScope();
            Tensor values = input.detach();
            (double below, double above) = (-values.min().to(float64).item<double>(), values.max().to(float64).item<double>());
            if (double.IsFinite(below + above))
            {
                observed[2 * layer] = Math.Max(observed[2 * layer], Math.Max(0, below));
                observed[(2 * layer) + 1] = Math.Max(observed[(2 * layer) + 1], Math.Max(0, above));
            }
        }

        return HasRange(layer) ? FakeQuantization.Activation(input, RangeOf(layer)) : input;
    }

    private void Detach()
    {
        foreach (QuantizedLayer layer in quantized) layer.Dispose();
        quantized.Clear();
    }
}
