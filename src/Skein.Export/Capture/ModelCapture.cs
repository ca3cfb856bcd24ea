using Skein.Core.Notices;
using Skein.Export.Lowering;
using Skein.Export.Verification;
using TorchSharp;

namespace Skein.Export.Capture;

/// <summary>A module as a verified ONNX model. Initializers have the names and layouts of the parameters; nothing is folded.</summary>
/// <param name="Model">The model. Its nodes are named <c>/module.path/Operator</c>.</param>
/// <param name="Shapes">The shapes of the inputs, the initializers and the results of ATen operators, with -1 for dynamic sizes.</param>
/// <param name="MaxDifference">The largest difference found in verification.</param>
/// <param name="Inputs">The inputs.</param>
/// <param name="Outputs">The outputs.</param>
/// <param name="Notices">Limits that the user should know.</param>
internal sealed record CapturedModel(
    ModelProto Model, IReadOnlyDictionary<string, long[]> Shapes, double MaxDifference, IReadOnlyList<OnnxValueInfo> Inputs,
    IReadOnlyList<OnnxValueInfo> Outputs, IReadOnlyList<string> Notices)
{
    /// <summary>The verified sizes of each dynamic axis, which the model enforces.</summary>
    public IReadOnlyList<SizeRange> SizeRanges { get; init; } = [];

    /// <summary>Inputs of the examples' shapes with other values, which vary even if an example is all zeros.</summary>
    public OnnxTensor[] Sample { get; init; } = [];
}

/// <summary>The export's main path: find the dynamic axes, trace at several sizes, lower to ONNX, and verify on other inputs.</summary>
internal sealed class ModelCapture(ModuleRunner runner, Tensor[] examples, OnnxExportOptions options, Generator random, bool sweeps)
{
    // Inputs far from the example's range, which may take the other side of a branch.
    private static readonly Func<Tensor, Tensor>[] Distortions = [x => x.abs(), x => -x.abs(), x => x * 1000, x => x / 1000];

    private readonly InputSampler sampler = new(examples, runner, random);

    private InputVariants Variants => new(examples, options.InputNames!, sampler);

    /// <summary>Captures a module.</summary>
    /// <param name="module">The module.</param>
    /// <param name="examples">A typical value for each input.</param>
    /// <param name="options">The settings.</param>
    /// <param name="sweeps">Whether to verify on a sweep of sizes and values, and guard the sizes. False for a graph to analyze.</param>
    /// <inheritdoc cref="OnnxExporter.Export(nn.Module, string, IReadOnlyList{Tensor}, OnnxExportOptions)" path="/exception"/>
    public static CapturedModel Run(nn.Module module, IReadOnlyList<Tensor> examples, OnnxExportOptions options, bool sweeps = true)
    {
        ArgumentNullException.ThrowIfNull(module);
        ArgumentNullException.ThrowIfNull(examples);
        ArgumentNullException.ThrowIfNull(options);
        CaptureProbes.Require();
        if (examples.Count == 0
            || examples.Any(static one => one is not { IsInvalid: false, is_sparse: false, device_type: DeviceType.CPU }))
        {
            throw new ArgumentException("pass one dense CPU tensor, not disposed, as an example for each input", nameof(examples));
        }

        using var scope = NewDisposeScope();
        Tensor[] inputs = [.. examples.Select(static example => example.detach().contiguous())];
        foreach (Tensor input in inputs) OnnxFormat.ToRuntime(input);
        using var random = new Generator(0);
        using var runner = new ModuleRunner(module, options.Forward ?? ForwardMethod.Of(module, inputs.Length));
        int outputs = runner.Run(inputs).Length;
        if (outputs == 0) throw new ExportException(ExportFailure.InvalidModel, "forward returns no tensor");
        options = options with
        {
            InputNames = Names(options.InputNames, "input", inputs.Length),
            OutputNames = Names(options.OutputNames, "output", outputs),
        };
        string[] names = [.. options.InputNames, .. options.OutputNames];
        return names.Any(string.IsNullOrEmpty) || names.Distinct().Count() < names.Length
            ? throw new ArgumentException($"inputs and outputs need distinct names, but have {string.Join(", ", names)}", nameof(options))
            : new ModelCapture(runner, inputs, options, random, sweeps).Capture();
    }

    private static IReadOnlyList<string> Names(IReadOnlyList<string>? given, string kind, int count) =>
        given is null ? [.. Enumerable.Range(0, count).Select(index => count == 1 ? kind : $"{kind}{index}")]
        : given.Count == count ? given
        : throw new ArgumentException($"got {Plural.Count(given.Count, $"{kind} name")} for {Plural.Count(count, kind)}");

    // A dispose scope would free a trace's constants too.
    private static T Consume<T>(Tensor[] inputs, Func<Tensor[], T> trace)
    {
        T result = trace(inputs);
        foreach (Tensor input in inputs) input.Dispose();
        return result;
    }

    private CapturedModel Capture()
    {
        var search = new AxisSearch(runner, sampler, TraceCost.CountBytes(runner.Trace(examples)));
        if (options.DynamicAxes is { } declared) return Capture(search.Resolve(declared));

        List<AxisGroup> axes = search.Discover();
        try
        {
            return Capture(axes);
        }
        catch (ExportException error) when (error.Failure == ExportFailure.SizeDependent && axes.Count > 0)
        {
            // An axis with a fixed size is safe, because runtimes refuse other sizes. A fixed batch must be asked for.
            IEnumerable<AxisGroup[]> choices = axes.Count == 1 ? [] : axes.AsEnumerable().Reverse().Select(static group => new[] { group });
            if (axes.Count > 2) choices = choices.Append([.. axes.Skip(1)]);
            foreach (AxisGroup[] frozen in choices)
            {
                try
                {
                    CapturedModel model = Capture([.. axes.Except(frozen)]);
                    IEnumerable<string> notices = frozen.Select(static group => group.Members[0]).Select(one =>
                        $"axis {one.Axis} of '{options.InputNames![one.Input]}' is fixed at {examples[one.Input].shape[one.Axis]}, because "
                        + error.Message);
                    return model with { Notices = [.. notices, .. model.Notices] };
                }
                catch (ExportException again) when (again.Failure == ExportFailure.SizeDependent)
                {
                    // The next choice may leave out the axis at fault.
                }
            }

            throw new ExportException(
                error.Failure, $"{error.Message}. To export fixed sizes, leave those axes out of {nameof(options.DynamicAxes)}", error);
        }
    }

    private CapturedModel Capture(List<AxisGroup> axes)
    {
        using var scope = NewDisposeScope();
        List<Trace> traces = Record(axes);
        var lowering = new TraceLowering(traces, runner.StateOf, options.InputNames!, options.OutputNames!);
        ModelProto model = lowering.Lower(axes).Build(options.Metadata);
        List<string> notices = [.. lowering.Notices];
        CapturedModel captured;
        using (OnnxModel runtime = Verifier.Open(OnnxFormat.Serialize(model), isTimed: false))
        {
            var verifier = new Verifier(runtime, runner, sampler, axes);
            verifier.Verify(examples);
            captured = new(model, lowering.Shapes, verifier.MaxDifference, runtime.Inputs, runtime.Outputs, notices);
            if (!sweeps) return captured;
            using (NewDisposeScope()) ValueSweep.Run(verifier, runner, traces[0], Variants.Of(Inputs(axes, 0), includesExtremes: false));
            captured = captured with
            {
                SizeRanges = SizeSweep.Run(verifier, runner, sampler, axes, lowering.RoundsSizes, notices),
                Sample = Array.ConvertAll(sampler.Create(axes, [.. axes.Select(sampler.SizeOf)]), OnnxFormat.ToRuntime),
            };
        }

        ModelProto guarded = SizeGuard.Apply(model, captured.SizeRanges);
        if (ReferenceEquals(guarded, model)) return captured;
        using OnnxModel final = Verifier.Open(OnnxFormat.Serialize(guarded), isTimed: false);
        new Verifier(final, runner, sampler, axes).Require(examples, ExportFailure.Mismatch);
        return captured with { Model = guarded };
    }

    private List<Trace> Record(List<AxisGroup> axes)
    {
        Trace first = Consume(Inputs(axes, 0), runner.Trace);
        TraceLowering.RequireRules(first);
        if (!options.AllowUnusedValues) TraceChecks.RequireNoEscapingValue(first);
        if (sweeps) TraceChecks.RequireInputsRead(first, options.InputNames!);

        // Sizes alternate, so that a module that caches a table for the last size rebuilds it in every trace.
        List<Trace> resized = [], revalued = [];
        for (int round = 1; round < AxisSearch.TracedSizes; round++)
        {
            try
            {
                resized.Add(Consume(Inputs(axes, round), runner.Trace));
            }
            catch (ExportException error) when (error.Failure == ExportFailure.InvalidModel && axes.Count > 0)
            {
                throw new ExportException(ExportFailure.SizeDependent, error.Message, error);
            }

            if (Consume(DistortInputs(axes, Distortions[round - 1]), runner.TryTrace) is { } trace) revalued.Add(trace);
        }

        // A number of selected elements must vary in the traces, or it would pass for a constant or for the size of an input.
        if (first.SelectsByValue)
        {
            IEnumerable<Tensor[]> variants = Variants.Of(Inputs(axes, 0), includesExtremes: true).Select(static one => one.Inputs);
            revalued.AddRange(variants.Select(runner.TryTrace).OfType<Trace>());
        }

        // Values come first: a branch on them also makes traces of other sizes differ.
        foreach (Trace trace in revalued) TraceChecks.RequireSameGraph(first, trace, sameSizes: true);
        foreach (Trace trace in resized) TraceChecks.RequireSameGraph(first, trace, sameSizes: axes.Count == 0);
        return [first, .. resized, .. revalued];
    }

    private Tensor[] DistortInputs(List<AxisGroup> axes, Func<Tensor, Tensor> distort)
    {
        using var scope = NewDisposeScope();
        return Array.ConvertAll(InputSampler.Distort(Inputs(axes, 0), distort), static input => input.MoveToOuterDisposeScope());
    }

    private Tensor[] Inputs(List<AxisGroup> axes, int round) =>
        sampler.Create(axes, [.. axes.Select(group => group.Sizes[round % group.Sizes.Length])]);
}
