using Skein.Export.Pruning;
using Skein.Export.Verification;

namespace Skein.Export;

/// <summary>
/// Structured pruning: removes whole channels and neurons from a module's convolutional and linear layers, so that it becomes smaller and
/// faster. It follows them through residual sums, gates, activations, batch normalization, pooling, flattening, concatenation and
/// depthwise convolutions.
/// </summary>
/// <remarks>
/// The module is traced as for <see cref="OnnxExporter"/>, and changed in place. Before any fine-tuning, it is verified to equal the
/// original with the removed channels zeroed. Create optimizers, trainers and strategies for it afterwards. If the call throws, the module
/// is unchanged.
/// In a transformer, only the neurons of the feed-forward layers are pruned.
/// </remarks>
public static class ChannelPruner
{
    /// <inheritdoc cref="Prune(nn.Module, double, IReadOnlyList{Tensor}, PruningOptions)"/>
    public static PruningResult Prune(nn.Module module, double fraction, params Tensor[] examples) =>
        Prune(module, fraction, examples, new());

    /// <summary>Prunes a module.</summary>
    /// <param name="module">A module on the CPU.</param>
    /// <param name="fraction">The share of each layer's channels to remove: at least 0 and below 1. One channel always remains.</param>
    /// <param name="examples">A small, typical batch for each tensor input.</param>
    /// <param name="options">The settings.</param>
    /// <exception cref="ExportException">The module cannot be traced, or its code depends on the number of channels.</exception>
    /// <exception cref="ArgumentException">The fraction, the examples or the options do not fit the module.</exception>
    public static PruningResult Prune(nn.Module module, double fraction, IReadOnlyList<Tensor> examples, PruningOptions options)
    {
        ArgumentNullException.ThrowIfNull(module);
        ArgumentNullException.ThrowIfNull(options);
        Check(fraction, options.FineTuningSteps);
        if (options.FineTuningData is { } given && (module is not nn.Module<Tensor, Tensor> || given.dim() == 0 || given.shape[0] == 0))
        {
            throw new ArgumentException("fine-tuning needs at least one row, and a module with one input and one output", nameof(options));
        }

        using var scope = NewDisposeScope();
        CapturedModel captured = ModelCapture.Run(module, examples, new() { DynamicAxes = [] }, sweeps: false);
        var surgery = new ModuleSurgery(module);
        long before = CountParameters(module);
        try
        {
            ChannelSelection selection = Select(module, examples, captured, surgery, fraction);
            Distillation? distillation = options is { FineTuningData: { } data, FineTuningSteps: not 0 } && selection.Cuts.Count > 0
                ? new((nn.Module<Tensor, Tensor>)module, data, WorkOf(captured) * data[0].numel() / examples[0].numel(), options)
                : null;
            surgery.Cut(selection.Cuts);
            distillation?.Run();
            return new PruningResult(before, CountParameters(module), selection.Layers, distillation?.Steps ?? 0, selection.Notices);
        }
        catch
        {
            surgery.Undo();
            throw;
        }
    }

    internal static void Check(double fraction, int? steps)
    {
        if (fraction is not (>= 0 and < 1))
        {
            throw new ArgumentException($"the fraction to prune is {fraction}, but must be at least 0 and below 1");
        }

        if (steps < 0) throw new ArgumentException($"the number of fine-tuning steps is {steps}, but must be at least 0");
    }

    private static long CountParameters(nn.Module module) => module.parameters().Distinct().Sum(static parameter => parameter.numel());

    // The multiply-adds of the example's forward pass.
    private static double WorkOf(CapturedModel captured) => 1 + captured.Model.Graph.Node
        .Select(new GraphIndex(captured.Model.Graph).AsLayer).OfType<WeightedLayer>()
        .Sum(layer => layer.Weight.Dims.Concat(captured.Shapes.GetValueOrDefault(layer.Node.Input[0], []).Where((_, axis) =>
            axis != (layer.IsConvolution ? 1 : captured.Shapes[layer.Node.Input[0]].Length - 1))).Aggregate(1.0, static (a, b) => a * b));

    // A trace cannot tell view(n, -1) from view(-1, 1568), so the bolder selection is tried first. The module is left unchanged.
    private static ChannelSelection Select(
        nn.Module module, IReadOnlyList<Tensor> examples, CapturedModel captured, ModuleSurgery surgery, double fraction)
    {
        foreach (bool followsReshapes in (bool[])[true, false])
        {
            var selection = ChannelSelection.Choose(ChannelFlow.Analyze(captured, followsReshapes), surgery.State, fraction);
            using var scope = NewDisposeScope();
            surgery.Silence(selection.Cuts);
            Tensor[]? expected = TryRun();
            surgery.Cut(selection.Cuts);
            Tensor[]? actual = TryRun();
            surgery.Undo();
            if (expected is not null && actual?.Length == expected.Length && expected.Zip(actual).All(AreEqual)) return selection;
        }

        throw new ExportException(
            ExportFailure.Mismatch,
            "the module fails or gives other results with fewer channels, so it was not pruned: its forward may use their number");

        Tensor[]? TryRun()
        {
            using var runner = new ModuleRunner(module, ForwardMethod.Of(module, examples.Count));
            return runner.TryRun([.. examples]);
        }

        static bool AreEqual((Tensor First, Tensor Second) pair) => pair.First.shape.SequenceEqual(pair.Second.shape)
            && Difference.Between(OnnxFormat.ToRuntime(pair.First), OnnxFormat.ToRuntime(pair.Second)) <= OnnxExporter.Tolerance;
    }
}
