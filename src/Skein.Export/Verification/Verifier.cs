namespace Skein.Export.Verification;

/// <summary>The result of running an export and its module on the same inputs.</summary>
internal enum Outcome
{
    Equal,

    /// <summary>The module refuses the inputs, so the export was not run.</summary>
    Refused,

    /// <summary>ONNX Runtime reports an error.</summary>
    Fails,

    /// <summary>The export silently returns something else.</summary>
    Differs,
}

/// <param name="Outcome">What happened.</param>
/// <param name="Difference">The largest difference of an output; infinite if a shape differs.</param>
/// <param name="Message">Describes a failure or a difference.</param>
internal sealed record Comparison(Outcome Outcome, double Difference = 0, string Message = "");

/// <summary>Compares an export in ONNX Runtime with its module, on inputs and at sizes that were not traced.</summary>
internal sealed class Verifier(OnnxModel export, ModuleRunner runner, InputSampler sampler, IReadOnlyList<AxisGroup> axes)
{
    private readonly Dictionary<AxisGroup, long> reached = [];

    /// <summary>The largest difference of the required checks.</summary>
    public double MaxDifference { get; private set; }

    /// <summary>The sizes that the other axes have while one axis varies.</summary>
    public long[] Smallest => field ??= FindSmallest();

    /// <param name="content">The model.</param>
    /// <param name="isTimed">Whether it runs as it will be deployed. Otherwise it frees its memory after each run, for the module.</param>
    /// <exception cref="ExportException">ONNX Runtime refuses the model.</exception>
    public static OnnxModel Open(byte[] content, bool isTimed = true)
    {
        try
        {
            return OnnxModel.Load(content, "the export", threads: 0, session =>
            {
                session.EnableCpuMemArena = isTimed;
                session.EnableMemoryPattern = isTimed;
            });
        }
        catch (InvalidDataException error)
        {
            throw new ExportException(ExportFailure.Unsupported, error.Message, error);
        }
    }

    /// <summary>Requires equal results on the examples, at size 1, and at a few sizes up to several times the example's.</summary>
    /// <exception cref="ExportException">A difference exceeds the tolerance.</exception>
    public void Verify(Tensor[] examples)
    {
        // A failure at a traced size is the graph's fault, and at any other size an axis's fault.
        RequireAt([.. axes.Select(static group => group.Sizes[0])], ExportFailure.Mismatch);
        ExportFailure resized = axes.Count == 0 ? ExportFailure.Mismatch : ExportFailure.SizeDependent;
        Require(examples, resized);
        for (int round = AxisSearch.TracedSizes; round < AxisSearch.TracedSizes + 2; round++)
        {
            RequireAt([.. axes.Select(group => group.Sizes[round % group.Sizes.Length])], resized);
        }

        foreach (AxisGroup group in axes)
        {
            Reach(group, group.Affordable);
            RequireAt(Only(group, 1), resized);
        }
    }

    /// <summary>Requires equal results at a size beyond the traced ones: several times as large, as far as that is affordable.</summary>
    /// <exception cref="ExportException">A difference exceeds the tolerance.</exception>
    public void Reach(AxisGroup group, long affordable = long.MaxValue)
    {
        // Beyond twice any size that the module has seen, a table that it grows on demand is too short in the export.
        long seen = Math.Max(group.Sizes.Max(), 2 * sampler.SizeOf(group));
        long max = Math.Max(affordable, group.Sizes.Max() + 1);
        long[] far = group.Maximum is { } maximum ? [maximum] : [Math.Min((2 * seen) + 3, max), Math.Min(3 * seen, max)];
        if (reached.GetValueOrDefault(group) >= far[0]) return;
        long accepted = far.FirstOrDefault(size => RequireAt(Only(group, size), ExportFailure.SizeDependent), group.Sizes.Max());
        reached[group] = Math.Max(accepted, sampler.SizeOf(group));
    }

    /// <summary>Returns the largest size of an axis that <see cref="Reach"/> has checked.</summary>
    public long Reached(AxisGroup group) => reached[group];

    /// <summary>Returns the sizes of all axes, of which one is changed.</summary>
    public long[] Only(AxisGroup changed, long size) => [.. axes.Zip(Smallest, (group, min) => group == changed ? size : min)];

    /// <summary>Requires equal results. Returns false if the module itself refuses the inputs.</summary>
    /// <exception cref="ExportException">The export fails or differs.</exception>
    public bool Require(Tensor[] inputs, ExportFailure failure)
    {
        Comparison result = Compare(inputs);
        if (result.Outcome is Outcome.Fails or Outcome.Differs) throw Refusal(result, failure);
        MaxDifference = Math.Max(MaxDifference, result.Difference);
        return result.Outcome == Outcome.Equal;
    }

    /// <inheritdoc cref="Require"/>
    public bool RequireAt(long[] sizes, ExportFailure failure)
    {
        using var scope = NewDisposeScope();
        return Require(sampler.Create(axes, sizes), failure);
    }

    public static ExportException Refusal(Comparison result, ExportFailure failure) => new(
        failure,
        result.Message + (failure == ExportFailure.SizeDependent ? ": forward may branch on a size, or cache a table for one size" : ""));

    public Comparison Compare(Tensor[] inputs)
    {
        using var scope = NewDisposeScope();
        if (runner.TryRun(inputs) is not { } expected) return new(Outcome.Refused);
        string where = $"for inputs of shape {string.Join(", ", inputs.Select(static input => Format(input.shape)))}";
        IReadOnlyDictionary<string, OnnxTensor> results;
        try
        {
            results = export.Run(
                export.Inputs.Zip(inputs).ToDictionary(static p => p.First.Name, static p => OnnxFormat.ToRuntime(p.Second)));
        }
        catch (InvalidDataException error)
        {
            return new(Outcome.Fails, double.PositiveInfinity, $"the export fails {where} ({error.Message})");
        }

        if (expected.Length != results.Count) return Differs($"forward returns {expected.Length} tensors");
        double largest = 0;
        foreach ((OnnxValueInfo output, Tensor tensor) in export.Outputs.Zip(expected))
        {
            // squeeze() also drops a dynamic axis whose size happens to be 1; the export keeps it.
            OnnxTensor actual = results[output.Name];
            if (!actual.Shape.Where(static size => size != 1).SequenceEqual(tensor.shape.Where(static size => size != 1)))
            {
                return Differs($"'{output.Name}' of the export is {Format(actual.Shape)} instead of {Format(tensor.shape)}");
            }

            largest = Math.Max(largest, Difference.Between(OnnxFormat.ToRuntime(tensor), actual));
            if (largest > OnnxExporter.Tolerance)
            {
                return Differs($"'{output.Name}' of the export differs by {largest:G3} (limit {OnnxExporter.Tolerance})", largest);
            }
        }

        return new(Outcome.Equal, largest);

        Comparison Differs(string what, double by = double.PositiveInfinity) => new(Outcome.Differs, by, $"{what} {where}");
    }

    private static string Format(IEnumerable<long> shape) => $"[{string.Join(", ", shape)}]";

    // Each axis accepts its own smallest size, but the module may refuse all of them together.
    private long[] FindSmallest()
    {
        using var scope = NewDisposeScope();
        long[] sizes = [.. axes.Select(static group => group.Sizes.Min())];
        return axes.Count < 2 || runner.TryRun(sampler.Create(axes, sizes)) is not null
            ? sizes
            : [.. axes.Select(static group => group.Sizes[0])];
    }
}
