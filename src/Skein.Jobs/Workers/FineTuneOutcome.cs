using System.Text.Json.Nodes;
using Skein.Data.Prediction;
using Skein.Training;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>Says whether fine-tuning has improved a language model, and what to do if it has not.</summary>
/// <param name="Test">The saved model's evaluation on the test split.</param>
/// <param name="BaseLoss">The loss on that split of the model that training started from.</param>
/// <param name="Validations">The validations during the fit.</param>
/// <param name="KeepsBest">Whether the saved model is that of the best validation, instead of the last step.</param>
internal sealed record FineTuneOutcome(EvaluationReport Test, double BaseLoss, IReadOnlyList<EvaluationInfo> Validations, bool KeepsBest)
{
    // Another number of workers rounds differently, which must not count as progress.
    private const double Rounding = 1e-5;

    /// <summary>Some test prompts, with the answers before and after training.</summary>
    public IReadOnlyList<(SamplePrompt Sample, string Before, string After)> Answers { get; init; } = [];

    public long? BestStep => KeepsBest ? Validations.LastOrDefault(static one => one.IsBest)?.Step : null;

    public bool IsImproved => BestStep != 0 && Test.Loss < BaseLoss * (1 - Rounding);

    public TaskScore ToScore(TrainOptions job)
    {
        bool isRetrained = job.Data!.Options.Initial is not null;
        string baseline = isRetrained ? "the initial model" : "the base model";
        NoticeCode code = isRetrained ? NoticeCode.WorseThanInitial : NoticeCode.WorseThanBaseline;
        return new(Test.Samples, MetricsOf(Test.Loss))
        {
            Unit = job.Data.Options.Packing ? "packed rows" : "sequences",
            Baseline = baseline,
            BaselineMetrics = MetricsOf(BaseLoss),
            Doubts = IsImproved ? [] : [new(code, Explain(baseline, job.LearningRate))],
            Charts = new() { ["fine_tuning"] = ToChart(job.Strategy.DividesModel) },
        };
    }

    private static OrderedDictionary<string, double> MetricsOf(double loss) => new() { ["loss"] = loss, ["perplexity"] = Math.Exp(loss) };

    private string Explain(string baseline, double learningRate)
    {
        string remedy = $"add data, or use a --learning-rate below {learningRate:G2}";
        if (BestStep == 0)
        {
            return $"fine-tuning did not improve on {baseline}: no validation had a lower loss, so its weights are saved unchanged; "
                + $"{remedy}. To learn the examples by heart instead, pass the training data as --test-data too";
        }

        return $"the fine-tuned model is {(Test.Loss > BaseLoss ? "worse than" : "not better than")} {baseline} on the test data "
            + $"(loss {Test.Loss:0.0000}, before {BaseLoss:0.0000}): keep that model, or {remedy}{(KeepsBest ? "" : " or fewer --epochs")}";
    }

    private JsonObject ToChart(bool isDivided)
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
            ["answer_tokens"] = BaseComparison.MostTokens,
            ["is_divided"] = isDivided,
        };
    }
}
