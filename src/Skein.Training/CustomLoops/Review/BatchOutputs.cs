using System.Reflection;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Review;

/// <summary>A file that gets the first rows of a batch, which is right only if the main rank's part has them all.</summary>
/// <param name="Count">The number of rows.</param>
/// <param name="Place">The place in the program that writes them.</param>
internal sealed record WrittenRows(int Count, string Place);

/// <summary>
/// Finds the values of this rank's part of one batch that the program prints or writes. A file is a mistake if it gets a loss, or a value
/// of all the part's rows. Selected rows only get a note, because they may be the batch's first samples, which the main rank has.
/// </summary>
internal sealed class BatchOutputs(ReviewedProgram program, LocalSums sums)
{
    public const string Advice =
        "on every rank, first pass a mean to loop.Mean, a sum or a count of samples to loop.Sum, and rows to loop.Gather";

    public List<string> Mistakes { get; } = [];

    public List<string> Notes { get; } = [];

    /// <summary>The value of <see cref="ProgramFindings.WrittenRows"/>.</summary>
    public Dictionary<LoopCall, WrittenRows> WrittenRows { get; } = [];

    /// <summary>Judges the outputs during a pass, and those of its last batch. <see cref="LocalValues"/> judges its sums.</summary>
    public void JudgePass(SourceLoop loop)
    {
        HashSet<Operation> ofLastBatch = sums.TraceData(sums.ListUsesOfLastBatch(loop));
        Operation[] batches = [.. program.ListItems(loop)];
        HashSet<Operation> ofAllRows = TraceAllRows(batches, loop.Call);
        Judge(loop.Call, sums.ListNumbersAndSizes(loop), ofAllRows, IsOfOneBatch);
        if (LocalSums.NamesDimension(loop.Call)) return;

        IEnumerable<WrittenRows> selections =
            from selection in ofAllRows
            let count = FirstRows.Count(selection)
            where count is not null
            from file in TraceAllRows([selection], loop.Call).Where(use => use.IsFileOutput && IsOfOneBatch(use))
            select new WrittenRows(count.Value, Locate(file, loop.Call));
        if (selections.MaxBy(static rows => rows.Count) is { } most) WrittenRows[WholeEvaluations.Locate(loop.Call)] = most;

        bool IsOfOneBatch(Operation operation) => loop.Contains(operation) || ofLastBatch.Contains(operation);
    }

    /// <summary>Judges the outputs of the batches that <c>Batch</c> draws.</summary>
    public void JudgeDraws(List<Operation> draws)
    {
        foreach (Operation draw in draws) Judge(draw, sums.ListNumbers([draw]), TraceAllRows([draw], draw), static _ => true);
    }

    // These say nothing about the samples, or about their number.
    private static bool ReadsLayout(Operation use) =>
        (use.CallsTorch && use.Called!.Name is "get_device" or "get_device_type" or "get_dtype" or "dim" or "get_ndim" or "get_Dimensions")
        || (use.Calls(typeof(Tensor), "size") && use.Operands.Length > 1);

    private static bool SelectsRows(Operation use) => use.Verb is "ldelem" or "ldelema"
        || use.Called?.Name is Operation.TensorGetter or "index" or "narrow" or "slice" or "select" or "index_select" or "take" or "chunk"
            or "split" or "get_Item" or "Get" or "First" or "FirstOrDefault" or "ElementAt" or "Take" or "Slice" or "GetSubArray";

    // As in batch["label"].
    private static bool ReadsColumn(Operation use) => use.Called is MethodInfo method
        ? !use.CallsTorch && method.ReturnType == typeof(Tensor)
        : use.Operands is [[{ Reads: [var batch] }], _] && batch.Type == typeof(Tensor[]);

    private void Judge(Operation split, IEnumerable<Operation> numbers, HashSet<Operation> ofAllRows, Func<Operation, bool> isOfOneBatch)
    {
        HashSet<Operation> files = [.. ofAllRows.Where(use => use.IsFileOutput && isOfOneBatch(use))];
        List<(Operation Number, Operation Output)> doubtful = [];
        foreach (Operation number in numbers.Where(isOfOneBatch))
        {
            Operation[] outputs = [.. sums.TraceData([number]).Where(use => use.IsOutput && isOfOneBatch(use))];
            if (IsOfLoss(number)) files.UnionWith(outputs.Where(static output => output.IsFileOutput));
            if (outputs is [var first, ..]) doubtful.Add((number, Array.Find(outputs, static output => output.IsFileOutput) ?? first));
        }

        Mistakes.AddRange(files.Select(file => $"a value in the file at {Locate(file, split)} {LocalValues.OfThisRank}: {Advice}, "
            + "as in Tensor all = loop.Gather(rows); if (loop.IsMain) Write(all);"));
        Notes.AddRange(
            from value in doubtful
            where !files.Contains(value.Output)
            select $"the value that is read at {program.Source.Locate(value.Number)} {LocalValues.OfThisRank}, and so does its output at "
                + $"{Locate(value.Output, split)}: {Advice}");
    }

    // The line to change is the one that calls a helper such as SaveImage.
    private string Locate(Operation output, Operation split) => program.Source.Locate(output.FindCallIn(split.Frame) ?? output);

    /// <summary>Returns the operations that depend on all rows of some values, up to and including those that select rows.</summary>
    /// <param name="sources">The values.</param>
    /// <param name="split">The call of <c>Batches</c> or <c>Batch</c> from which they come.</param>
    private HashSet<Operation> TraceAllRows(Operation[] sources, Operation split)
    {
        bool hasOtherDimension = LocalSums.NamesDimension(split);
        HashSet<Operation> beforeTorch = sums.TraceData(sources, endsAt: static use => use.CallsTorch);
        return sums.TraceData(sources, endsAt: use => !sources.Contains(use) && LeavesRows(use));

        bool LeavesRows(Operation use)
        {
            if (LocalSums.IsBatchSize(use)) return hasOtherDimension;
            if (beforeTorch.Contains(use) && ReadsColumn(use)) return false;
            // The index of Batches(loader).Index() comes in a tuple with the batch.
            bool mayReadIndex = beforeTorch.Contains(use) && use.Instruction.Member is FieldInfo field && field.FieldType == typeof(int);
            return mayReadIndex || ReadsLayout(use) || SelectsRows(use);
        }
    }

    private bool IsOfLoss(Operation number) => LocalSums.ReadsNumber(number) && program.Graph.Operations.Exists(operation =>
        operation.Calls(typeof(Tensor), "backward") && operation.ListObjects(0).Intersect(number.ListObjects(0)).Any());
}
