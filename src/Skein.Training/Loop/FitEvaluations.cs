using System.Numerics;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The evaluations of a fit, and whether they still get better. The same on all ranks, as the values are.</summary>
internal sealed class FitEvaluations(bool largerIsBetter, int? patience, double minimumChange, IValidationJudge? judge = null)
{
    /// <summary>The kind of state that they are.</summary>
    public const string Kind = StateKinds.Evaluations;

    private const uint FewestBytes = 16 << 10;

    private static readonly JsonSerializerOptions Json = new() { NumberHandling = JsonNumberHandling.AllowNamedFloatingPointLiterals };

    private readonly List<EvaluationInfo> all = [];
    private double best = double.NaN;
    private double counted = double.NaN;
    private int without;

    /// <summary>In order.</summary>
    public IReadOnlyList<EvaluationInfo> All => all;

    /// <summary>True if the fit is to end.</summary>
    public bool IsOver => without >= patience;

    /// <summary>The steps of all fits at the last evaluation, or at the fit's beginning.</summary>
    public long TotalSteps { get; set; }

    /// <summary>Takes one in.</summary>
    public EvaluationInfo Add(long step, int epoch, EvaluationReport report, double value)
    {
        var info = new EvaluationInfo(step, epoch, report, value, IsBetter(value, best, 0));
        if (info.IsBest) best = value;
        if (IsBetter(value, counted, minimumChange)) (counted, without) = (value, 0);
        else without++;
        all.Add(info);
        return info;
    }

    /// <summary>Returns them as JSON, should the fit go on elsewhere.</summary>
    public StateTensor State()
    {
        byte[] text = JsonSerializer.SerializeToUtf8Bytes(new Course(TotalSteps, all, judge?.State), Json);
        // Checkpoints and mirrors are planned anew whenever a shape changes.
        var padded = new byte[Math.Max(FewestBytes, BitOperations.RoundUpToPowerOf2((uint)text.Length))];
        text.CopyTo(padded, 0);
        return StateTensor.Whole(Kind, tensor(padded));
    }

    /// <summary>Goes on with what <see cref="State"/> told, by the settings of today.</summary>
    public void Restore(TrainingState saved)
    {
        if (saved[StateTensor.NameOf(Kind)] is not [var part, ..]) return;
        using Tensor text = part.Read();
        Course course = JsonSerializer.Deserialize<Course>(text.bytes.TrimEnd((byte)0), Json)!;
        foreach (EvaluationInfo one in course.All) Add(one.Step, one.Epoch, one.Report, one.Value);
        TotalSteps = course.TotalSteps;
        judge?.State = course.Judged;
    }

    // What is no number is never better.
    private bool IsBetter(double value, double than, double by) =>
        !double.IsNaN(value) && (double.IsNaN(than) || (largerIsBetter ? value - than : than - value) > by);

    private sealed record Course(
        long TotalSteps, List<EvaluationInfo> All, [property: JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)] byte[]? Judged);
}
