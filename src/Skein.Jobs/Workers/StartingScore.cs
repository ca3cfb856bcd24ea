using System.Text;
using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>
/// Measures a fine-tune before its first step: the test loss, and its answers to a few test prompts. The trainer's own model does that
/// under its strategy, so no second one is loaded. The results are extra state, which checkpoints and elastic jobs keep.
/// </summary>
/// <param name="data">The splits, with their <see cref="TrainingData.BaseComparison"/>.</param>
/// <param name="evaluate">Evaluates the attached model on the test split; returns null if that is cancelled. Collective.</param>
/// <param name="answering">The whole model, on the one rank that answers the prompts; otherwise null.</param>
internal sealed class StartingScore(
    TrainingData data, Func<CancellationToken, EvaluationReport?> evaluate, nn.Module<Tensor, Tensor>? answering)
    : ITrainerCallback, IDisposable
{
    private const int AnswerBytes = BaseComparison.MostPrompts * ((3 * BaseComparison.MostCharacters) + 1);

    // No UTF-8 text has this byte.
    private const byte Padding = 0xFF;

    // In UTF-8, each ended by a zero, and padded to a shape that never changes.
    private readonly Tensor answers = zeros(AnswerBytes, uint8).DetachFromDisposeScope();
    private double loss = double.NaN;
    private double measuredChecksum = double.NaN;

    /// <summary>The test loss; null if the run was resumed from a checkpoint without it, or with other test data.</summary>
    public double? Loss => measuredChecksum == TestChecksum ? loss : null;

    /// <summary>Whether the run was resumed with other test data than it began with.</summary>
    public bool HasOtherTestData => Loss is null && !double.IsNaN(measuredChecksum);

    private double TestChecksum => data.Test.Checksum ?? 0;

    /// <summary>Returns the answers in the order of their prompts; none if the model was divided, or <see cref="Loss"/> is null.</summary>
    public string[] ReadAnswers() => Loss is null ? [] : Encoding.UTF8.GetString(answers.bytes.TrimEnd(Padding)).Split('\0')[..^1];

    public void OnFitStart(FitContext fit)
    {
        fit.ExtraState.Register("start.loss", () => loss, saved => loss = saved);
        fit.ExtraState.Register("start.test_checksum", () => measuredChecksum, saved => measuredChecksum = saved);
        fit.ExtraState.Register("start.answers", answers);
        if (fit.Position.TotalSteps == 0) Measure((FitState)fit);
    }

    public void Dispose() => answers.Dispose();

    private void Measure(FitState fit)
    {
        if (evaluate(fit.CancellationToken) is not { } report)
        {
            fit.End = FitEnd.Cancellation;
            return;
        }

        string[] own = answering is null ? [] : data.BaseComparison!.Answer(answering);
        IReadOnlyList<string[]> ofRanks = Agreement.Gather(fit.Strategy.Others.Groups, own).All;
        string joined = string.Concat(ofRanks.SelectMany(static texts => texts).Select(static text => text.Replace('\0', ' ') + '\0'));
        answers.bytes.Fill(Padding);
        Encoding.UTF8.GetBytes(joined, answers.bytes);
        loss = report.Loss;
        measuredChecksum = TestChecksum;
        fit.Tally.RestartClock();
    }
}
