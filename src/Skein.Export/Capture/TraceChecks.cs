using System.Collections;

namespace Skein.Export.Capture;

/// <summary>Finds what a trace cannot represent: C# code that acts on the values or the sizes of tensors.</summary>
/// <remarks>
/// A read of the first rows of a cached lookup table, such as position encodings, is exported with a notice. Inputs that are longer than
/// the table fail.
/// </remarks>
internal static class TraceChecks
{
    private const string DataRemedy = "Keep the values in tensors, and use torch.where instead of a branch";

    /// <summary>Requires that two traces run the same operators on the same constant tensors.</summary>
    /// <param name="first">A trace.</param>
    /// <param name="other">Another.</param>
    /// <param name="sameSizes">Whether their inputs differ only in values.</param>
    public static void RequireSameGraph(Trace first, Trace other, bool sameSizes)
    {
        for (int index = 0; index < first.Nodes.Count; index++)
        {
            (TraceNode a, TraceNode? b) = (first.Nodes[index], other.Nodes.ElementAtOrDefault(index));
            if (b is null || (a.Kind, a.Name) != (b.Kind, b.Name) || !a.Inputs.SequenceEqual(b.Inputs)
                || !a.Outputs.SequenceEqual(b.Outputs)
                || a.Outputs.Any(value => Signature(first.Types[value]) != Signature(other.Types[value]))
                || (index == first.Nodes.Count - 1 && other.Nodes.Count > first.Nodes.Count))
            {
                throw sameSizes
                    ? new ExportException(
                        ExportFailure.DataDependent,
                        $"forward runs different operators for different input values, from {OperatorAt(first, index)} on. {DataRemedy}")
                    : new ExportException(
                        ExportFailure.SizeDependent,
                        $"forward runs different operators for different sizes, from {OperatorAt(first, index)} on, as a C# loop does");
            }

            // A scalar may be a size, for which lowering finds a formula.
            if (a.Literal is not Tensor left || b.Literal is not Tensor right || AreEqual(left, right)) continue;
            if (!sameSizes && left.dim() == 0 && !left.is_complex()) continue;
            throw sameSizes
                ? new ExportException(
                    ExportFailure.DataDependent,
                    $"an operand of {OperatorAt(first, index)} changes between calls, but no traced operator computes it: it comes from a "
                    + $"C# array, another thread or an earlier call. {DataRemedy}")
                : new ExportException(
                    ExportFailure.SizeDependent,
                    $"an operand of {OperatorAt(first, index)} is built in C# for each size: build it with operators such as arange");
        }
    }

    /// <summary>Requires that two traces of the same graph and sizes pass the same numbers to their operators.</summary>
    public static void RequireSameArguments(Trace first, Trace other)
    {
        foreach ((int index, TraceNode node) in first.Nodes.Index().Where(static node => node.Item.Kind == NodeKind.Literal))
        {
            if (StructuralComparisons.StructuralEqualityComparer.Equals(node.Literal, other.Nodes[index].Literal)) continue;
            throw FollowsValues(OperatorAt(first, index));
        }
    }

    public static ExportException FollowsValues(TraceNode user) => new(
        ExportFailure.DataDependent,
        $"an argument of {user} changes with the input's values, so C# code reads them, as with item(). Keep the values in tensors");

    /// <summary>Refuses an input that no output depends on. The file would ignore it, although C# code may have read it.</summary>
    public static void RequireInputsRead(Trace trace, IReadOnlyList<string> names)
    {
        HashSet<int> live = trace.LiveValues();
        foreach ((string name, TraceNode input) in names.Zip(trace.Nodes))
        {
            if (live.Contains(input.Outputs[0])) continue;
            throw new ExportException(
                ExportFailure.DataDependent,
                $"no operator reads the input '{name}', so the file would ignore it. If C# code reads it, as with item(), keep its values "
                + $"in tensors; otherwise leave it out of the examples, and pass it in {nameof(OnnxExportOptions.Forward)}");
        }
    }

    /// <summary>
    /// Refuses a single value or a condition that is computed from the inputs and then not used by any operator. Reading a value into C#
    /// leaves no other mark in a trace, and this finds a branch even if no tried input takes its other side.
    /// </summary>
    public static void RequireNoEscapingValue(Trace trace)
    {
        HashSet<int> used = [.. trace.Outputs, .. trace.Nodes.SelectMany(static node => node.Inputs)];
        HashSet<int> fromInputs = [];
        foreach (TraceNode node in trace.Nodes.Where(node => node.Kind == NodeKind.Input || node.Inputs.Any(fromInputs.Contains)))
        {
            fromInputs.UnionWith(node.Outputs);
            if (node.Kind != NodeKind.Operator || node.IsInPlace || node.Outputs.Any(used.Contains)) continue;
            // TorchSharp's var over some axes first computes the variance of everything, and discards it.
            if (node.Name == "var"
                && trace.Nodes.Any(next => next is { Name: "var", Inputs.Length: > 2 } && next.Inputs[0] == node.Inputs[0]))
            {
                continue;
            }

            if (node.Outputs.Length == 0 || trace.Types[node.Outputs[0]] is not { } type) continue;
            if (type.Element != ScalarType.Bool && type.Shape.Any(static size => size != 1)) continue;
            throw new ExportException(
                ExportFailure.DataDependent,
                $"the result of {node} depends on the input and reaches no output, so C# code probably reads it, as with item(). "
                + $"{DataRemedy}; or set {nameof(OnnxExportOptions.AllowUnusedValues)} if it does not affect the outputs");
        }
    }

    private static (ScalarType?, int?) Signature(TracedType? type) => (type?.Element, type?.Shape.Length);

    private static bool AreEqual(Tensor left, Tensor right)
    {
        using var scope = NewDisposeScope();
        return left.shape.SequenceEqual(right.shape) && (left.eq(right) | (left.isnan() & right.isnan())).all().item<bool>();
    }

    private static TraceNode OperatorAt(Trace trace, int index) =>
        trace.Nodes.Skip(index).First(static node => node.Kind == NodeKind.Operator);
}
