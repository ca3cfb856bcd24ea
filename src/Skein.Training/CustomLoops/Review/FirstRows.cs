using System.Reflection;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Review;

/// <summary>Recognizes a selection of a tensor's first rows, such as <c>images[..25]</c> or <c>images.narrow(0, 0, 25)</c>.</summary>
internal static class FirstRows
{
    /// <summary>Returns the number of rows; null if it is not a constant, or if the operation does something else.</summary>
    public static int? Count(Operation selection)
    {
        if (selection.Calls(typeof(Tensor), "narrow") || selection.Calls(typeof(Tensor), "slice"))
        {
            bool startsAtFirstRow = ReadNumber(selection.Operands[1]) == 0 && ReadNumber(selection.Operands[2]) == 0;
            return startsAtFirstRow ? ReadNumber(selection.Operands[3]) : null;
        }

        if (!selection.Calls(typeof(Tensor), Operation.TensorGetter) && !selection.Calls(typeof(Tensor), "index")) return null;
        return selection.ListObjects(1) is [{ Contents.Writes: [var onlyIndex] }] ? ReadEnd(onlyIndex.Sources) : null;
    }

    // Returns the end of a range that starts at 0.
    private static int? ReadEnd(Operation[] range) => range switch
    {
        [{ Called.Name: "op_Implicit" } conversion] => ReadEnd(conversion.Operands[0]),
        [{ Called.Name: nameof(Range.EndAt) } call] => ReadNumber(call.Operands[0]),
        [{ Operands: [var start, var end, ..] } call] when CreatesRange(call) && IsFirst(start) => ReadNumber(end),
        _ => null,
    };

    private static bool CreatesRange(Operation call) =>
        call.Calls(typeof(Range), ".ctor") || call.Calls(typeof(TensorIndex), nameof(TensorIndex.Slice));

    private static bool IsFirst(Operation[] start) => ReadNumber(start) == 0 || FindSource(start)?.Verb == "initobj";

    // The compiler reuses its variables for optional arguments, and writes each just before the call.
    private static Operation? FindSource(Operation[] operand) => operand switch
    {
        [{ Verb: "ldloc", Reads: [var variable] } load] when variable.Type == typeof(long?) =>
            variable.Writes.Where(write => write.Operation.Index < load.Index).MaxBy(static write => write.Operation.Index)?.Sources[0],
        [var only] => only.SkipCopy(),
        _ => null,
    };

    private static int? ReadNumber(Operation[] operand) => FindSource(operand) switch
    {
        { Instruction.Constant: { } number } => number,
        { Verb: "conv" } conversion => ReadNumber(conversion.Operands[0]),
        { Called.Name: "op_Implicit", Operands: [var value] } => ReadNumber(value),
        { Called: ConstructorInfo { DeclaringType: var type }, Operands: [.., var value] } when type == typeof(long?) => ReadNumber(value),
        // As in Math.Min(images.shape[0], 8).
        { Called.Name: nameof(Math.Min), Operands: [var left, var right] } => ReadNumber(left) ?? ReadNumber(right),
        _ => null,
    };
}
