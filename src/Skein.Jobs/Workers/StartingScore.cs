using System.Text;
using Skein.Training.Data;
using Skein.Training.Loop;
using Skein.Training.Replication;

namespace Skein.Jobs.Workers;

/// <summary>
/// Measures a fine-tune before its first step: the test loss, and its answers to a few test prompts. The trainer's own model does that
/// under its strategy, so no second one is loaded. The results are extra state, which checkpoints and elastic jobs keep.
/// </summary>
/// <param name="data">The splits, with their <see cref="TrainingData.BaseComparison"/>.</param>
/// <param name="blocks">The <see cref="TextBlocks"/> of the test split.</param>
/// <param name="evaluate">Evaluates the attached model on a split; returns null if that is cancelled. Collective.</param>
/// <param name="answering">The whole model, on the one rank that answers the prompts; otherwise null.</param>
internal sealed class StartingScore(
    TrainingData data, Dataset<(Tensor Features, Tensor Labels)>[] blocks,
    Func<Dataset<(Tensor Features, Tensor Labels)>, CancellationToken, EvaluationReport?> evaluate, nn.Module<Tensor, Tensor>? answering)
    : ITrainerCallback, IDisposable
{
    private const int AnswerBytes = BaseComparison.MaxPrompts * ((3 * BaseComparison.MaxCharacters) + 1);

    // No UTF-8 text has this byte.
    private const byte Padding = 0xFF;

    // In UTF-8, each ended by a zero, and padded to a shape that never changes.
    private readonly Tensor answers = zeros(AnswerBytes, uint8).DetachFromDisposeScope();
    private readonly double[] blockLosses = [.. Enumerable.Repeat(double.NaN, TextBlocks.MaxBlocks)];
    private double loss = double.NaN;
    private double unseenLoss = double.NaN;
    private double measuredChecksum = double.NaN;

    /// <summary>The losses; null if the run was resumed from a checkpoint without them, or with other test data.</summary>
    public TestLosses? Losses => measuredChecksum == TestChecksum
        ? new(loss, double.IsNaN(unseenLoss) ? null : unseenLoss) { Blocks = blockLosses[..blocks.Length] }
        : null;

    /// <summary>Whether the run was resumed with other test data than it began with.</summary>
    public bool HasOtherTestData => Losses is null && IsMeasured;

    private bool IsMeasured => !double.IsNaN(measuredChecksum);

    private double TestChecksum => data.Test.Checksum ?? 0;

    /// <summary>Returns the answers in the order of their prompts; none for a divided model, or without <see cref="Losses"/>.</summary>
    public string[] ReadAnswers() => Losses is null ? [] : Encoding.UTF8.GetString(answers.bytes.TrimEnd(Padding)).Split('\0')[..^1];

    public void OnFitStart(FitContext fit)
    {
        fit.ExtraState.Register("start.loss", () => loss, saved => loss = saved);
        fit.ExtraState.Register("start.unseen_loss", () => unseenLoss, saved => unseenLoss = saved);
        fit.ExtraState.Register("start.test_checksum", () => measuredChecksum, saved => measuredChecksum = saved);
        fit.ExtraState.Register("start.answers", answers);
        foreach (int block in Enumerable.Range(0, blockLosses.Length))
        {
            fit.ExtraState.Register($"start.block_loss.{block}", () => blockLosses[block], saved => blockLosses[block] = saved);
        }

        // After a crash, a trained model may resume at step 0.
        if (fit.Position.TotalSteps > 0 || IsMeasured) return;
        var state = (FitState)fit;
        if (!TryMeasure(state)) state.End = FitEnd.Cancellation;
    }

    public void Dispose() => answers.Dispose();

    private bool TryMeasure(FitState fit)
    {
        for (int block = 0; block < blocks.Length; block++)
        {
            if (evaluate(blocks[block], fit.EvaluationToken) is not { } ofBlock) return false;
            blockLosses[block] = ofBlock.Loss;
        }

        if (evaluate(data.Test, fit.EvaluationToken) is not { } report) return false;
        if (data.UnseenTest is { } rows)
        {
            if (evaluate(rows, fit.EvaluationToken) is not { } unseen) return false;
            unseenLoss = unseen.Loss;
        }

        string[] own = answering is null ? [] : data.BaseComparison!.Answer(answering);
        IReadOnlyList<string[]> ofRanks = ValueCollectives.AllGather(fit.Strategy.Others.Groups, own).Values;
        string joined = string.Concat(ofRanks.SelectMany(static texts => texts).Select(static text => text.Replace('\0', ' ') + '\0'));
        answers.bytes.Fill(Padding);
        Encoding.UTF8.GetBytes(joined, answers.bytes);
        loss = report.Loss;
        measuredChecksum = TestChecksum;
        fit.Tally.RestartClock();
        return true;
    }
}
