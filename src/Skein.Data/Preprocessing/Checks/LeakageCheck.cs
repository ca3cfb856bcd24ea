using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing.Checks;

/// <summary>
/// Finds columns that give away the target, in the sample of the training rows: those that predict it alone, those with a
/// <see cref="FillingPattern"/>, and those of a <see cref="TargetFormula"/>.
/// </summary>
internal sealed class LeakageCheck : DecisionStage
{
    // A column predicts the target alone if it leaves less than this share of the errors of chance.
    private const double ClassErrorRatio = 0.03, SquaredErrorRatio = 0.01;

    protected override void Apply(TableDraft draft)
    {
        KeySample sample = draft.Get<StratifiedSample>().Rows;
        double[] targets = sample.CopyTargets();
        if (targets is []) return;
        var filling = new FillingPattern(draft.Target, targets);
        List<(string Name, string Finding)> leaks = [];
        foreach (int column in ListUsedInputs(draft))
        {
            ColumnProfile input = draft.Inputs[column];
            if (input.Type == ColumnType.Vector) continue;
            double[] keys = sample.CopyKeys(column);
            string? finding = PredictsAlone(input.Type, keys, targets, draft.Target.IsClassification)
                ? $"alone predicts '{draft.Target.Name}' almost perfectly"
                : filling.Describe(input.Type, keys);
            if (finding is not null) leaks.Add((input.Name, finding));
        }

        if (leaks is [var first, ..])
        {
            string[] names = [.. leaks.Select(static leak => leak.Name)];
            string others = names is [_] ? "" : $", and {NameLookup.List(names[1..])} can give the target away too";
            Warn(draft, $"column '{first.Name}' {first.Finding}{others}", names);
        }

        if (!draft.Target.IsClassification) CheckFormula(draft, sample, targets);
    }

    private static int[] ListUsedInputs(TableDraft draft)
    {
        ColumnEncoder?[]? encoders = draft.Find<FittedColumns>()?.Encoders;
        return [.. Enumerable.Range(0, draft.Inputs.Count).Where(column => encoders is null || encoders[column] is not null)];
    }

    private static bool PredictsAlone(ColumnType type, double[] keys, double[] targets, bool hasClasses)
    {
        // A target that follows the time is a matter of the split.
        if (type == ColumnType.DateTime && Array.TrueForAll(keys, double.IsFinite)) return false;
        var errors = NeighborErrors.Measure(keys, targets, isOrdered: type is ColumnType.Number or ColumnType.DateTime, hasClasses);
        if (errors is null) return false;
        if (!hasClasses) return errors.Found < SquaredErrorRatio * errors.ByChance;

        // In a small table, an honest predictor can have few errors by luck. This allows for two standard errors of their count.
        double plausibleErrors = errors.Found + (2 * Math.Sqrt(errors.Found));
        return plausibleErrors < ClassErrorRatio * errors.ByChance;
    }

    private static void CheckFormula(TableDraft draft, KeySample sample, double[] targets)
    {
        int count = Math.Min(targets.Length, TargetFormula.MaxRows);
        int[] rows = [.. Enumerable.Range(0, count).Select(at => at * targets.Length / count)];
        IEnumerable<int> inputs = Enumerable.Range(0, draft.Inputs.Count);
        int[] numbers = [.. inputs.Where(column => draft.Inputs[column].Type is ColumnType.Number or ColumnType.DateTime)];
        double[][] values = Array.ConvertAll(numbers, column => Thin(sample.CopyKeys(column)));
        if (TargetFormula.Find(values, Thin(targets)) is not { } formula) return;

        string[] names = Array.ConvertAll(formula.Columns, term => draft.Inputs[numbers[term]].Name);
        string kind = formula.IsProduct ? "product or ratio" : "sum or difference";
        Warn(draft, $"'{draft.Target.Name}' follows almost exactly from a {kind} of the columns {NameLookup.List(names)}", names);

        double[] Thin(double[] all) => Array.ConvertAll(rows, row => all[row]);
    }

    private static void Warn(TableDraft draft, string finding, string[] names)
    {
        bool hasOtherInputs = names.Length < ListUsedInputs(draft).Length;
        string remedy = hasOtherInputs ? $"pass {ShellWord.QuoteList("--ignore", names)}" : "train on other columns";
        if (draft.Plan.Initial is not null) remedy += " without --init-from";
        string subject = names is [_] ? "it is" : "they are";
        draft.Notices.Add(
            NoticeCode.TargetLeakage, $"{finding}, which suggests target leakage; if {subject} not known at prediction time, {remedy}");
    }
}
