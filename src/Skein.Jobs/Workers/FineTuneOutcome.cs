using System.Text.Json.Nodes;
using Skein.Data.Prediction;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.Jobs.Results.Outcome;
using Skein.Workloads.Language;

namespace Skein.Jobs.Workers;

/// <summary>A language model's losses on the test split.</summary>
/// <param name="All">The loss on all of its examples.</param>
/// <param name="Unseen">The loss on <see cref="TrainingData.UnseenTest"/>, or null.</param>
internal sealed record TestLosses(double All, double? Unseen)
{
    /// <summary>The loss on each of its <see cref="TextBlocks"/>; none if they were not measured.</summary>
    public double[] Blocks { get; init; } = [];
}

/// <summary>Says whether training has improved a language model, and what to do if it has not.</summary>
/// <param name="Samples">The size of the test split.</param>
/// <param name="Before">The losses of the model that training started from.</param>
/// <param name="After">Those of the saved model.</param>
/// <param name="BestStep">The step that was saved for its validation loss; null if the last one was saved without a choice.</param>
internal sealed record FineTuneOutcome(long Samples, TestLosses Before, TestLosses After, long? BestStep)
{
    // Another number of workers rounds differently, which must not count as progress.
    private const double Rounding = 1e-5;

    // A loss that has risen by less than this share does not count against the learning rate.
    private const double MinRise = 0.01;

    /// <summary>The examples that decide.</summary>
    public ComparedRows Rows { get; init; }

    /// <summary>The sizes of the held-out splits.</summary>
    public ScoredText? Text { get; init; }

    /// <summary>The validations during the fit.</summary>
    public IReadOnlyList<EvaluationInfo> Validations { get; init; } = [];

    /// <summary>Some test prompts, with the answers before and after training.</summary>
    public IReadOnlyList<(SamplePrompt Sample, string Before, string After)> Answers { get; init; } = [];

    /// <summary>Whether the loss has fallen on examples that were not trained on. If there are none, a fall gives null.</summary>
    public bool? IsImproved
    {
        get
        {
            bool hasFallen = BestStep != 0 && Judged.After < Judged.Before * (1 - Rounding);
            return hasFallen && Rows == ComparedRows.Seen ? null : hasFallen;
        }
    }

    private bool HasRisen => Judged.After > Judged.Before * (1 + MinRise)
        || (Validations is [var first, .., var last] && !(last.Value <= first.Value * (1 + MinRise)));

    private bool JudgesUnseen => Before.Unseen is not null && After.Unseen is not null;

    private (double Before, double After) Judged => JudgesUnseen ? (Before.Unseen!.Value, After.Unseen!.Value) : (Before.All, After.All);

    /// <summary>Returns the warning of a run that saves its starting weights.</summary>
    /// <param name="job">The job.</param>
    /// <param name="hasRisen">Whether the validation loss is known to have risen.</param>
    public static Notice WarnOfUnchanged(PreparedJob job, bool hasRisen = false)
    {
        // If a usual rate never lowers the validation loss, a lower one only takes the same path more slowly.
        bool hasOvershot = hasRisen && job.Spec.LearningRate > PlanNotices.FindDefaultRate(job);
        return new(NoticeCode.WorseThanInitial,
            $"{(StartsUntrained(job) ? "training" : "fine-tuning")} did not improve on {NameBaseline(job)}: no validation had a lower "
            + $"loss, so its weights are saved unchanged; {Advise(job, hasOvershot)}. To learn the examples by heart instead, pass the "
            + "training data as --test-data too");
    }

    public TaskScore ToScore(PreparedJob job) => new(Samples, LanguageUsage.ListMetrics(After.All, Text?.Test))
    {
        Unit = job.Data.Options.Packing ? "packed rows" : "sequences",
        UnseenMetrics = After.Unseen is { } unseen ? LanguageUsage.ListMetrics(unseen, Text?.UnseenTest) : null,
        Baseline = NameBaseline(job),
        BaselineMetrics = LanguageUsage.ListMetrics(Before.All, Text?.Test),
        Comparison = CompareLosses(),
        Doubts = ListDoubts(job),
        Charts = new() { ["fine_tuning"] = ToChart(job) },
    };

    private static bool StartsUntrained(PreparedJob job) => job.Data.Splits?.BaseComparison is { IsUntrained: true };

    private static string NameBaseline(PreparedJob job)
    {
        if (job.Data.Options.Initial is not null) return "the initial model";
        return StartsUntrained(job) ? "the untrained model" : "the base model";
    }

    private static string Advise(PreparedJob job, bool lowersRate) => lowersRate
        ? $"{PlanNotices.AdviseLowerRate(job)}, or add data"
        : OutcomeEvidence.AdviseDefaults(job.Spec) ?? "add data";

    private Notice[] ListDoubts(PreparedJob job)
    {
        if (BestStep == 0) return [WarnOfUnchanged(job, HasRisen)];
        return IsImproved == false ? [WarnOfLoss(job)] : [];
    }

    private BaselineComparison CompareLosses()
    {
        (double before, double after) = Judged;
        // Rounding alone may lower the loss of unchanged weights.
        if (IsImproved == false) return new("loss", Math.Max(after, before), before) { Rows = Rows };
        return TextBlocks.Compare(after, before, After.Blocks, Before.Blocks) with { Rows = Rows };
    }

    private Notice WarnOfLoss(PreparedJob job)
    {
        (double before, double after) = Judged;
        string examples = JudgesUnseen ? "the test examples that were not trained on" : "the test data";
        string remedy = Advise(job, HasRisen);
        string model = StartsUntrained(job) ? "the trained model" : "the fine-tuned model";
        return new(NoticeCode.WorseThanInitial,
            $"{model} is {(after > before ? "worse than" : "not better than")} {NameBaseline(job)} on {examples} "
            + $"(loss {after:0.0000}, before {before:0.0000}): {(StartsUntrained(job) ? "" : "keep that model, or ")}{remedy}");
    }

    private JsonObject ToChart(PreparedJob job)
    {
        IEnumerable<JsonNode> points = Validations.Where(static one => double.IsFinite(one.Value))
            .Select(static one => new JsonArray(one.Step, (float)one.Value));
        IEnumerable<JsonNode> answers = Answers.Select(static one => new JsonObject
        {
            ["prompt"] = one.Sample.Prompt,
            ["expected"] = one.Sample.Expected,
            ["before"] = one.Before,
            ["after"] = one.After,
        });
        return new()
        {
            ["validation"] = new JsonArray([.. points]),
            ["answers"] = new JsonArray([.. answers]),
            ["answer_tokens"] = BaseComparison.MaxTokens,
            ["is_divided"] = job.Strategy.Traits.ShardsModel,
            ["is_from_scratch"] = StartsUntrained(job),
            ["bits_per_byte_per_loss"] = Text?.Validation.ToBitsPerByte(loss: 1),
        };
    }
}
