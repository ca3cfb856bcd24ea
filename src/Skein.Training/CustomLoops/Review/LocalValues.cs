namespace Skein.Training.CustomLoops.Review;

/// <summary>The use of a sum over a pass, once the program has combined the ranks' sums.</summary>
internal enum SumUse
{
    /// <summary>The review has found no such sum.</summary>
    Unknown,

    Printed,

    /// <summary>A file or a decision depends on it.</summary>
    Lasting,
}

/// <summary>
/// Finds the numbers that cover only this rank's part of the batches, and that the program takes for those of the whole data. Such a number
/// is a mistake if it decides when to save or to stop, or sets the learning rate. So is a sum that ends in a file, and a printed sum over
/// an evaluation. A printed sum over a training pass only gets a note, because nothing that lasts depends on it.
/// </summary>
/// <remarks>A program that reads <c>Rank</c> may work for each rank on purpose, and is left alone.</remarks>
internal sealed class LocalValues(ReviewedProgram program, IReadOnlyDictionary<LoopCall, WholeEvaluation> wholeEvaluations)
{
    public const string OfThisRank = "covers only this rank's part of each batch";

    private readonly LocalSums sums = new(program);
    private readonly List<string> mistakes = [];
    private readonly List<string> notes = [];
    private readonly HashSet<string> reported = [];

    /// <summary>The value of <see cref="ProgramFindings.CombinedSums"/>. <see cref="Find"/> fills it.</summary>
    public Dictionary<LoopCall, SumUse> CombinedSums { get; } = [];

    /// <summary>The value of <see cref="ProgramFindings.LastBatchMeans"/>. <see cref="Find"/> fills it.</summary>
    public HashSet<LoopCall> LastBatchMeans { get; } = [];

    /// <summary>The value of <see cref="ProgramFindings.WrittenRows"/>. <see cref="Find"/> sets it.</summary>
    public Dictionary<LoopCall, WrittenRows> WrittenRows { get; private set; } = [];

    /// <summary>Returns a message for each mistake, and one for each printed sum.</summary>
    public (List<string> Mistakes, List<string> Notes) Find()
    {
        if (program.ReadsRank) return ([], []);
        // Without any reduction in the program, every rank gets the whole batches of an evaluation.
        bool splitsEvaluations = program.Reductions.Count > 0;
        List<Operation> draws = program.ListCalls(nameof(DistributedLoop.Batch));
        List<Operation> numbers = sums.ListNumbers(draws);
        var outputs = new BatchOutputs(program, sums);
        outputs.JudgeDraws(draws);
        foreach (SourceLoop loop in program.Loops.Where(static loop => loop.Kind == LoopKind.Batches))
        {
            bool mayTrain = program.MayTrain(loop);
            bool mayBeWhole = !splitsEvaluations || wholeEvaluations.ContainsKey(WholeEvaluations.Locate(loop.Call));
            bool isAlwaysSplit = !mayBeWhole || program.ResumableLoops.Contains(loop);
            if (!isAlwaysSplit && !mayTrain) continue;
            if (isAlwaysSplit) numbers.AddRange(sums.ListNumbers(program.ListItems(loop)));
            foreach (LocalSum sum in sums.List(loop)) JudgeSum(sum, loop, mayTrain, isAlwaysSplit);
            JudgeLastBatch(loop);
            if (isAlwaysSplit) outputs.JudgePass(loop);
        }

        // A sum's name says more than the place of one of its terms.
        if (mistakes.Count == 0) JudgeNumbers(numbers);
        WrittenRows = outputs.WrittenRows;
        return ([.. mistakes, .. outputs.Mistakes], [.. notes, .. outputs.Notes]);
    }

    private static bool IsDecision(Operation operation) =>
        operation.SavesModel || operation.IsSchedulerStep || (operation.CallsTorch && operation.Called!.Name == "set_LearningRate");

    private static string Advise(string? name, Type type, bool addsSamples)
    {
        if (name is null || !type.IsPrimitive) return BatchOutputs.Advice;
        if (type == typeof(int) || type == typeof(long))
        {
            return $"after that loop, write {name} = ({(type == typeof(int) ? "int" : "long")})loop.Sum({name});";
        }

        string cast = type == typeof(float) ? "(float)" : "";
        return addsSamples
            ? $"after that loop, write {name} = {cast}loop.Sum({name});"
            : $"in each batch, write {name} += {cast}loop.Mean(value); if the value is a mean over the samples, or else use loop.Sum";
    }

    private void JudgeSum(LocalSum sum, SourceLoop loop, bool mayTrain, bool isAlwaysSplit)
    {
        Operation[] reductions = [.. sums.Trace(sum.Uses, mayMixValues: true).Where(static use => use.IsReduction)];
        if (reductions.Length > 0)
        {
            LoopCall call = WholeEvaluations.Locate(loop.Call);
            if (isAlwaysSplit && reductions.Any(IsLasting)) CombinedSums[call] = SumUse.Lasting;
            else CombinedSums.TryAdd(call, SumUse.Printed);
            return;
        }

        if (SourceVariable.Find(program, sum.Write.Slot, loop) is not { } variable) return;

        string subject = $"{variable.Description} ({program.Source.Locate(sum.Write.Operation)}) {OfThisRank}";
        string advice = Advise(variable.SourceName, variable.Slot.Type, sum.AddsSamples);
        if (isAlwaysSplit && FindLastingUse(sums.Trace(sum.Uses), static use => IsDecision(use) || use.IsFileOutput) is { } decision)
        {
            if (reported.Add(subject)) mistakes.Add($"{subject}, but {decision} depends on it: {advice}");
        }
        else if (sums.Trace(sum.Uses).FirstOrDefault(static use => use.IsOutput) is { } output && reported.Add(subject))
        {
            (mayTrain ? notes : mistakes).Add($"{subject}, and so does its output at {program.Source.Locate(output)}: {advice}");
        }
    }

    /// <summary>Finds a <c>Mean</c> after a pass that gets the last batch's value, to which the samples of the pass do not apply.</summary>
    private void JudgeLastBatch(SourceLoop loop)
    {
        Operation[] ofPass = ListMeans(sums.List(loop).SelectMany(static sum => sum.Uses));
        if (ListMeans(sums.ListUsesOfLastBatch(loop)).Except(ofPass).FirstOrDefault() is not { } mean) return;
        if (ofPass is [])
        {
            LastBatchMeans.Add(WholeEvaluations.Locate(loop.Call));
            return;
        }

        (IsLasting(mean) ? mistakes : notes).Add($"loop.Mean ({program.Source.Locate(mean)}) gets a value of the last batch, but weighs "
            + "the ranks by their samples in the whole pass: call it inside that loop, as in last = loop.Mean(loss.ToDouble());");

        Operation[] ListMeans(IEnumerable<Operation> uses) =>
            [.. sums.Trace(uses).Where(static use => use.CallsLoop(nameof(DistributedLoop.Mean)))];
    }

    private bool IsLasting(Operation reduction) =>
        FindLastingUse(new Influence(program.Setup).Trace([reduction]), static use => IsDecision(use) || use.IsFileOutput) is not null;

    private void JudgeNumbers(List<Operation> numbers)
    {
        foreach (Operation number in numbers)
        {
            if (FindLastingUse(sums.TraceBeyondGuards(number), IsDecision) is not { } decision) continue;
            mistakes.Add($"the number that is read at {program.Source.Locate(number)} {OfThisRank}, but {decision} depends on it: combine "
                + "it on every rank, as in loop.Mean(loss.ToDouble()) for a mean, or loop.Sum(correct) for a sum");
            return;
        }
    }

    /// <summary>Describes the first of some uses that lasts or ends the training; returns null if there is none.</summary>
    private string? FindLastingUse(IEnumerable<Operation> uses, Func<Operation, bool> lasts)
    {
        if (uses.FirstOrDefault(use => lasts(use) || program.LeavesTrainingLoop(use)) is not { } found) return null;
        return $"{(found.IsBranch ? "the end of the loop" : Influence.Describe(found))} ({program.Source.Locate(found)})";
    }
}
