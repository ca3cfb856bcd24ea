using Skein.Core.Units;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Workloads.Scheduling;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Blending;

/// <summary>Predicts one column of a table from the others, with a blend of linear, tree and network models.</summary>
/// <remarks>
/// The candidate <c>linear</c> is ridge or logistic regression with the penalty that validates best. <c>least-squares</c> is ridge
/// regression on the untransformed numbers alone, so it extrapolates linearly. <c>tf-idf</c> needs a text column, and <c>deep-trees</c> is
/// left out for text alone. The workers fit the members side by side. Resuming repeats only the unfinished fits, and with
/// <c>--init-from</c> each candidate continues from its earlier models.
/// <para>
/// The weights are chosen on rows that are set aside from the training rows, so the held-out rows do not influence the blend. A candidate
/// with a weight of 0 is not saved.
/// </para>
/// </remarks>
internal sealed class AutoTask : TableLearnerTask
{
    private const string Model = "auto", TimeLimit = "--time-limit";

    // The candidates of a large table take about this many times as long as the deep trees alone.
    private const double FitsOfLargeTable = 2.5;

    // From here on, ranks that share memory gain more from dividing each fit than from running the few fits side by side.
    private const int RowsPerWorkerOfOneTeam = 100_000;

    public override TaskTraits Traits { get; } = TraitsOf(
        Model, $"--model auto chooses the settings of its models itself, within any {TimeLimit}", [TimeLimit, .. TaskOptions.OfGoals])
        .WithLearner(Model, "candidates");

    public override Workload? Check(TaskOptions options)
    {
        SecondsOf(options);
        return base.Check(options);
    }

    public override TablePlan PlanTable(TaskOptions options) => options.PlanTable() with
    {
        Numbers = NumberFeatures.Both,
        Ngrams = options.Rules.CountsNgrams ? NgramUse.Always : NgramUse.Never,
    };

    public override TaskData Prepare(TaskOptions options)
    {
        // Reading the table counts toward the limit.
        var budget = new TimeBudget(SecondsOf(options));
        EncodedTable table = OpenTable(PlanTable(options), options);
        var recipe = BlendRecipe.Choose(table, options);
        Candidate[] fitted = recipe.Candidates;
        Notice[] notes = [.. ExplainChoice(table.Preprocessor), .. CheckExport(fitted, table)];
        return DataOf(options, table, notes, () => new BlendModel(table.Preprocessor) { Budget = budget, Recipe = recipe }, EstimateFits);

        MemoryNeed EstimateFits(MemoryUse use)
        {
            var largest = MemoryNeed.Largest([.. fitted.Select(candidate => candidate.EstimateMemory(table, use))]);
            // A time limit may leave out any candidate but the first.
            return options.TimeLimit is null ? largest : MemoryNeed.Perhaps(largest.Total);
        }
    }

    public override string GetTrainingLossUnit(TaskData data) => $"a blend's error for {MetricUnits.Describe(data.Splits!.Target!)}";

    public override ILearner Fit(LearnerContext context) => new BlendLearner(context);

    public override FitCost? MeasureFit(TaskData data)
    {
        var preprocessor = TablePreprocessor.FromJson(data.Describe(Model).Preprocessing!);
        TreeCandidate? longest = Candidate.All.OfType<TreeCandidate>().LastOrDefault(trees => trees.WhyNot(preprocessor) is null);
        if (longest is null || !LightGbm.IsAvailable) return null;
        int candidates = Candidate.All.Count(candidate => candidate.Joins(preprocessor));
        int fits = candidates * BlendSplits.CountMaxSplits(data.Rows);
        FitCost cost = longest.MeasureCost(preprocessor, data.Splits!.Train);
        return cost with { Fits = FitsOfLargeTable, MaxTeams = fits };
    }

    public override int ChooseFitWorkers(TaskData data, int workers)
    {
        bool isOneTeam = data.Rows >= (long)RowsPerWorkerOfOneTeam * workers;
        return isOneTeam ? workers : Math.Max(1, workers / (int)Math.Ceiling(FitsOfLargeTable));
    }

    public override ModelDescription Calibrate(ScoreContext context)
    {
        var blend = (BlendModel)context.Model;
        // The blend may have trained on the job's validation rows.
        ModelDescription description = TargetScore.Calibrate(context, blend.Validation);
        bool usesAllColumns = blend.Members.Any(static member => member.Model is not TreeModel);
        if (usesAllColumns) return description;
        return TreeColumns.RemoveUnusedValues(description, blend.Members.Select(static member => (TreeModel)member.Model));
    }

    public override TaskScore Score(ScoreContext context)
    {
        var blend = (BlendModel)context.Model;
        TaskScore score = base.Score(context with { IsShortOfTime = blend.IsShortOfTime, HasOwnValidation = true });
        score.Parts = [.. blend.Parts.Select(static part => (part.Candidate.Name, part.Weight, part.ValidationMetrics!))];
        score.Doubts = [.. Omissions(blend), .. score.Doubts];
        return score;
    }

    public override long CountValues(nn.Module model) =>
        ((BlendModel)model).Members.Sum(member => (member.Model as TreeModel)?.ValueCount ?? base.CountValues(member.Model));

    public override nn.Module<Tensor, Tensor> CreateModel(ModelDescription description) =>
        new BlendModel(TablePreprocessor.FromJson(description.Preprocessing!));

    public override nn.Module<Tensor, Tensor> Load(string folder, ModelDescription description) => BlendFiles.Read(folder, description);

    public override void Write(ModelToSave saved) => base.Write(BlendFiles.WithMembers(saved));

    private static IEnumerable<Notice> ExplainChoice(TablePreprocessor preprocessor) =>
        from candidate in Candidate.All
        where candidate.Joins(preprocessor)
        let reason = candidate.WhyNot(preprocessor)
        where reason is not null
        select new Notice(NoticeCode.ModelChoice, $"the blend leaves out {candidate.Name}, because {reason}");

    private static IEnumerable<Notice> CheckExport(Candidate[] candidates, EncodedTable table)
    {
        int splits = BlendSplits.CountMaxSplits(table.TrainingRows);
        double bytes = splits * candidates.Sum(candidate => candidate.EstimateOnnxBytes(table));
        if (ExportLimit.CheckBound(bytes, "its members", "choose one --model") is { } note) yield return note;
    }

    private static IEnumerable<Notice> Omissions(BlendModel blend)
    {
        if (blend.Skipped is [_, ..] skipped)
        {
            yield return new(
                NoticeCode.TimeLimit, $"{TimeLimit} left no time for {string.Join(", ", skipped)}: a longer one may give a better model");
        }

        if (blend.Unavailable is not [_, ..] missing) yield break;
        yield return new(NoticeCode.MissingLibrary,
            $"the blend leaves out {string.Join(" and ", missing)}, because a worker cannot load LightGBM: {LightGbmLibrary.Remedy}");
    }

    private static double SecondsOf(TaskOptions options)
    {
        if (options.TimeLimit is not { } text) return double.PositiveInfinity;
        if (Quantity.ParseTimeLimit(text) is not (> 0 and var seconds))
        {
            throw new ArgumentException($"{TimeLimit} is '{text}': pass a duration above 0, such as 90s, 10m or 2h");
        }

        // The fit on all rows gets whatever the folds leave.
        return options.Fold is null ? seconds : seconds / (options.EarlierFits!.Value + 1);
    }
}
