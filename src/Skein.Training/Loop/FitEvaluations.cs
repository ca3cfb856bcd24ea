using System.Numerics;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// The results of a fit's validations, with the best value and the counter for early stopping. All ranks have the same results.
/// </summary>
internal sealed class FitEvaluations(bool largerIsBetter, int? patience, double minimumChange, IValidationMetric? metric = null)
{
    /// <summary>The name of this state in a checkpoint.</summary>
    public const string Kind = StateKinds.Evaluations;

    private const uint MinStateBytes = 16 << 10;

    private static readonly JsonSerializerOptions Json = new() { NumberHandling = JsonNumberHandling.AllowNamedFloatingPointLiterals };

    private readonly List<EvaluationInfo> all = [];
    private double best = double.NaN;
    private double lastImprovement = double.NaN;
    private int evaluationsWithoutImprovement;

    /// <summary>The results in chronological order.</summary>
    public IReadOnlyList<EvaluationInfo> All => all;

    /// <summary>Whether early stopping ends the fit.</summary>
    public bool IsPatienceExhausted => evaluationsWithoutImprovement >= patience;

    /// <summary>The trainer's total step count at the last validation, or at the start of the fit.</summary>
    public long TotalSteps { get; set; }

    /// <summary>Records a validation whose monitored metric is <paramref name="value"/>.</summary>
    public EvaluationInfo Add(long step, int epoch, EvaluationReport report, double value)
    {
        var info = new EvaluationInfo(step, epoch, report, value, IsBetter(value, best, 0));
        if (info.IsBest) best = value;
        bool hasImproved = IsBetter(value, lastImprovement, minimumChange);
        if (hasImproved) lastImprovement = value;
        evaluationsWithoutImprovement = hasImproved ? 0 : evaluationsWithoutImprovement + 1;
        all.Add(info);
        return info;
    }

    /// <summary>Returns the results as a tensor of JSON bytes, for a checkpoint or an elastic recovery.</summary>
    public StateTensor State()
    {
        byte[] text = JsonSerializer.SerializeToUtf8Bytes(new SavedEvaluations(TotalSteps, all, metric?.State), Json);
        // Padding keeps the shape stable, because checkpoints and in-memory backups are planned again whenever a shape changes.
        var padded = new byte[Math.Max(MinStateBytes, BitOperations.RoundUpToPowerOf2((uint)text.Length))];
        text.CopyTo(padded, 0);
        return StateTensor.Whole(Kind, tensor(padded));
    }

    /// <summary>Replays the results that <see cref="State"/> has saved, under the current early-stopping settings.</summary>
    public void Restore(TrainingState saved)
    {
        if (saved[StateTensor.NameOf(Kind)] is not [var part, ..]) return;
        using Tensor text = part.Read();
        SavedEvaluations history = JsonSerializer.Deserialize<SavedEvaluations>(text.bytes.TrimEnd((byte)0), Json)!;
        foreach (EvaluationInfo evaluation in history.All) Add(evaluation.Step, evaluation.Epoch, evaluation.Report, evaluation.Value);
        TotalSteps = history.TotalSteps;
        metric?.State = history.Judged;
    }

    // NaN is never better, and any number is better than NaN.
    private bool IsBetter(double value, double reference, double margin) =>
        !double.IsNaN(value) && (double.IsNaN(reference) || (largerIsBetter ? value - reference : reference - value) > margin);

    // The property names are stored in checkpoints. Judged is the state of the IValidationMetric.
    private sealed record SavedEvaluations(
        long TotalSteps, List<EvaluationInfo> All, [property: JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)] byte[]? Judged);
}
