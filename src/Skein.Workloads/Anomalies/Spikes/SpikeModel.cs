using Skein.Data.Preprocessing.Encoders;
using Skein.Preprocessing.Series;
using Skein.Workloads.Tables;
using TorchSharp.Modules;

namespace Skein.Workloads.Anomalies.Spikes;

/// <summary>
/// Scores a row by the greatest scaled square of its columns' <see cref="SpikeStatistic"/>. The loss is that square without the scales,
/// because a less sensitive model must not count as a better one.
/// </summary>
internal sealed class SpikeModel : DetectorModel
{
    private const double MinRate = 1e-15;
    private const float Farthest = 1e15f;

    private readonly Constant sources, offsets;
    private readonly Parameter scales;

    /// <exception cref="InvalidDataException">The preprocessing has no such statistic.</exception>
    public SpikeModel(TablePreprocessor preprocessor, double falseAlarmRate)
        : base(nameof(SpikeModel))
    {
        (string Column, NumberEncoder Encoder)[] statistics = ListStatistics(preprocessor);
        if (statistics is []) throw new InvalidDataException($"the detector's {ModelFolder.DescriptionFile} has no window: train it again");
        Columns = [.. statistics.Select(static one => one.Column)];
        ColumnRate = Math.Max(MinRate, falseAlarmRate / Columns.Length);
        Threshold = FindChiSquaredLimit(ColumnRate);
        sources = new(tensor(Array.ConvertAll(statistics, one => (long)preprocessor.OffsetOf(one.Encoder))));
        offsets = new(tensor(Array.ConvertAll(statistics, static one => (float)one.Encoder.Offset)));
        scales = new(ones(Columns.Length), requires_grad: false);
        RegisterComponents();
    }

    /// <summary>The scored columns of the user's table.</summary>
    public string[] Columns { get; }

    /// <summary>Each column's share of the false-alarm rate.</summary>
    public double ColumnRate { get; }

    /// <summary>The square that a column with Gaussian noise reaches at the <see cref="ColumnRate"/>.</summary>
    public float Threshold { get; }

    /// <summary>The divisor of each column's square: 1, or more for a column whose noise has heavier tails.</summary>
    public Tensor Scales => scales;

    /// <summary>Returns the columns whose statistic is an input of the model, with the statistic's encoder.</summary>
    public static (string Column, NumberEncoder Encoder)[] ListStatistics(TablePreprocessor preprocessor)
    {
        if (preprocessor.Reading?.Window is not { } window) return [];
        return
        [
            .. from encoder in preprocessor.Columns.OfType<NumberEncoder>()
               join column in window.Columns on encoder.Name equals window.NameOf(column, WindowStatistic.Spike)
               select (column, encoder),
        ];
    }

    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        Tensor squares = Square(input);                                                                           // [n, columns]
        squares = where(squares.isnan(), zeros_like(squares), squares).clamp(0, Farthest);
        return stack([(squares / scales).amax([1]), squares.amax([1])], 1).MoveToOuterDisposeScope();
    }

    /// <summary>Returns the squared statistics of raw rows, with NaN where one is missing: [n, columns].</summary>
    public Tensor Square(Tensor rows) => (rows.index_select(1, sources.On(rows)) + offsets.On(rows)).square();

    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            sources.Dispose();
            offsets.Dispose();
        }

        base.Dispose(disposing);
    }

    private static float FindChiSquaredLimit(double rate)
    {
        using var scope = NewDisposeScope();
        return (float)(2 * tensor(1 - rate, float64).erfinv().square().item<double>());
    }
}
