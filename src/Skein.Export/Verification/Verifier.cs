using Skein.Edge;
using Skein.Export.Capture;
using Skein.Export.Graphs;
using static TorchSharp.torch;

namespace Skein.Export.Verification;

/// <summary>Compares an export in ONNX Runtime with its module, on inputs and at sizes that were not traced.</summary>
internal sealed class Verifier(OnnxModel export, ModuleRunner runner, InputSampler sampler, IReadOnlyList<AxisGroup> axes)
{
    private double largest;

    /// <exception cref="ExportException">ONNX Runtime refuses the model.</exception>
    public static OnnxModel Open(byte[] content)
    {
        try
        {
            return OnnxModel.FromBytes(content, "the export");
        }
        catch (InvalidDataException error)
        {
            throw new ExportException(ExportFailure.Unsupported, error.Message, error);
        }
    }

    /// <summary>Returns the largest difference.</summary>
    /// <exception cref="ExportException">A difference exceeds the tolerance.</exception>
    public double Verify(Tensor[] examples)
    {
        // A failure at a traced size is the graph's fault, and at any other size an axis's fault.
        CheckAt([.. axes.Select(static group => group.Sizes[0])], ExportFailure.Mismatch);
        ExportFailure resized = axes.Count == 0 ? ExportFailure.Mismatch : ExportFailure.SizeDependent;
        Check(examples, resized);
        for (int round = AxisSearch.TracedSizes; round < AxisSearch.TracedSizes + 2; round++)
        {
            CheckAt([.. axes.Select(group => group.Sizes[round % group.Sizes.Length])], resized);
        }

        foreach (AxisGroup group in axes)
        {
            // Beyond twice any size that the module has seen, a table that it grows on demand is too short in the export.
            (int input, int axis) = group.Members[0];
            long seen = Math.Max(group.Sizes.Max(), 2 * examples[input].shape[axis]);
            long[] far = group.Maximum is { } maximum ? [maximum] : [(2 * seen) + 3, 3 * seen];
            _ = far.Any(size => CheckAt(Only(group, size), resized));
            CheckAt(Only(group, 1), resized);
        }

        return largest;
    }

    private static string Format(IEnumerable<long> shape) => $"[{string.Join(", ", shape)}]";

    private long[] Only(AxisGroup changed, long size) => [.. axes.Select(group => group == changed ? size : group.Sizes.Min())];

    private bool CheckAt(long[] sizes, ExportFailure failure)
    {
        using var scope = NewDisposeScope();
        return Check(sampler.Create(axes, sizes), failure);
    }

    // Returns false if the module itself refuses the inputs.
    private bool Check(Tensor[] inputs, ExportFailure failure)
    {
        using var scope = NewDisposeScope();
        if (runner.TryRun(inputs) is not { } expected) return false;
        string where = $"for inputs of shape {string.Join(", ", inputs.Select(static input => Format(input.shape)))}";
        string hint = failure == ExportFailure.SizeDependent ? ": forward may branch on a size, or cache a table for the traced size" : "";
        IReadOnlyDictionary<string, OnnxTensor> results;
        try
        {
            results = export.Run(
                export.Inputs.Zip(inputs).ToDictionary(static p => p.First.Name, static p => OnnxFormat.ToRuntime(p.Second)));
        }
        catch (InvalidDataException error)
        {
            throw new ExportException(failure, $"the export fails {where}{hint} ({error.Message})", error);
        }

        if (expected.Length != results.Count) throw new ExportException(failure, $"forward returns {expected.Length} tensors {where}");
        foreach ((OnnxValueInfo output, Tensor tensor) in export.Outputs.Zip(expected))
        {
            // squeeze() also drops a dynamic axis whose size happens to be 1; the export keeps it.
            OnnxTensor actual = results[output.Name];
            if (!actual.Shape.Where(static size => size != 1).SequenceEqual(tensor.shape.Where(static size => size != 1)))
            {
                throw new ExportException(
                    failure, $"'{output.Name}' of the export is {Format(actual.Shape)} instead of {Format(tensor.shape)} {where}{hint}");
            }

            double difference = Difference.Between(OnnxFormat.ToRuntime(tensor), actual);
            if (difference > OnnxExporter.Tolerance)
            {
                throw new ExportException(
                    failure,
                    $"'{output.Name}' of the export differs by {difference:G3} (limit {OnnxExporter.Tolerance}) {where}{hint}");
            }

            largest = Math.Max(largest, difference);
        }

        return true;
    }
}
