using System.Numerics;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The evaluations of a fit, and whether they still get better. The same on all ranks, as the values are.</summary>
internal sealed class FitEvaluations(bool largerIsBetter, int? patience, double minimumChange, IValidationMetric? metric = null)
{
    /// <summary>The kind of state that they are.</summary>
    public const string Kind = StateKinds.Evaluations;

    private const uint MinStateBytes = 16 << 10;

    private static readonly JsonSerializerOptions Json = new() { NumberHandling = JsonNumberHandling.AllowNamedFloatingPointLiterals };

    private readonly List<EvaluationInfo> all = [];
    private double best = double.NaN;
    private double lastImprovement = double.NaN;
    private int evaluationsWithoutImprovement;

    /// <summary>In order.</summary>
    public IReadOnlyList<EvaluationInfo> All => all;

    /// <summary>True if the fit is to end.</summary>
    public bool IsPatienceExhausted => evaluationsWithoutImprovement >= patience;

    /// <summary>The steps of all fits at the last evaluation, or at the fit's beginning.</summary>
    public long TotalSteps { get; set; }

    /// <summary>Takes one in.</summary>
    public EvaluationInfo Add(long step, int epoch, EvaluationReport report, double value)
    {
        var info = new EvaluationInfo(step, epoch, report, value, IsBetter(value, best, 0));
        if (info.IsBest) best = value;
        if (IsBetter(value, lastImprovement, minimumChange)) (lastImprovement, evaluationsWithoutImprovement) = (value, 0);
        else evaluationsWithoutImprovement++;
        all.Add(info);
        return info;
    }

    /// <summary>Returns them as JSON, should the fit go on elsewhere.</summary>
    public StateTensor State()
    {
        byte[] text = JsonSerializer.SerializeToUtf8Bytes(new SavedEvaluations(TotalSteps, all, metric?.State), Json);
        // Checkpoints and mirrors are planned anew whenever a shape changes.
        var padded = new byte[Math.Max(MinStateBytes, BitOperations.RoundUpToPowerOf2((uint)text.Length))];
        text.CopyTo(padded, 0);
        return StateTensor.Whole(Kind, tensor(padded));
    }

    /// <summary>Goes on with what <see cref="State"/> told, by the settings of today.</summary>
    public void Restore(TrainingState saved)
    {
        if (saved[StateTensor.NameOf(Kind)] is not [var part, ..]) return;
        using Tensor text = part.Read();
        SavedEvaluations history = JsonSerializer.Deserialize<SavedEvaluations>(text.bytes.TrimEnd((byte)0), Json)!;
        foreach (EvaluationInfo evaluation in history.All) Add(evaluation.Step, evaluation.Epoch, evaluation.Report, evaluation.Value);
        TotalSteps = history.TotalSteps;
        metric?.State = history.Judged;
    }

    // What is no number is never better.
    private bool IsBetter(double value, double reference, double margin) =>
        !double.IsNaN(value) && (double.IsNaN(reference) || (largerIsBetter ? value - reference : reference - value) > margin);

    private sealed record SavedEvaluations(
        long TotalSteps, List<EvaluationInfo> All, [property: JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)] byte[]? Judged);
}
