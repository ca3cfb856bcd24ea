using System.Runtime.InteropServices;
using Skein.Data;
using Skein.Data.Csv;
using Skein.Data.Series;
using Skein.Workloads.Tasks;

namespace Skein.Workloads.Anomalies;

/// <summary>
/// Fits the <see cref="SpikeModel.Scales"/> in one pass over the training rows, so that no column raises many more alarms than its share.
/// </summary>
internal sealed class SpikeLearner : ILearner
{
    // The training rows may have so many spikes beyond the expected false alarms, without raising the limit above them.
    private const int ExtraSpikes = 3, ExtraClearSpikes = 10;

    private static readonly byte[] NotFitted = [0];

    private readonly LearnerContext context;
    private readonly SpikeModel model;

    public SpikeLearner(LearnerContext context)
    {
        this.context = context;
        model = (SpikeModel)context.Model;
        IsFinished = context.Saved?.Length == model.Scales.bytes.Length;
        if (IsFinished) context.Saved.CopyTo(model.Scales.bytes);
    }

    public bool IsFinished { get; private set; }

    public long? PlannedSteps => 1;

    public double Step()
    {
        ReadingGroup peers = SharedReading.Of(context.Group);
        ScoreHistogram[] squares = CountSquares(peers);
        float[] scales = Array.ConvertAll(squares, column => FindLimit(column) / model.Threshold);
        MemoryMarshal.AsBytes(scales.AsSpan()).CopyTo(model.Scales.bytes);
        if (peers.Rank == 0) NoteRaisedLimits(scales);

        double[] loss = [Calibration.ScoreShare(model, context.Splits.Train, peers, input: null).LossSum];
        peers.Sum(loss);
        IsFinished = true;
        return loss[0] / context.Data.Rows;
    }

    public byte[] Save() => IsFinished ? model.Scales.bytes.ToArray() : NotFitted;

    public void Dispose() { }

    /// <summary>Counts each column's squared statistics on all ranks. Collective.</summary>
    private ScoreHistogram[] CountSquares(ReadingGroup peers)
    {
        ScoreHistogram[] own = Array.ConvertAll(model.Columns, static _ => new ScoreHistogram());
        Calibration.ForEachBatch(context.Splits.Train, peers, rows =>
        {
            ReadOnlySpan<float> squares = MemoryMarshal.Cast<byte, float>(model.Square(rows).contiguous().bytes);
            for (int at = 0; at < squares.Length; at++)
            {
                if (!float.IsNaN(squares[at])) own[at % own.Length].Add(squares[at]);
            }
        });
        return Array.ConvertAll(own, column => new ScoreHistogram(peers.AllGather(column.ToMetrics())));
    }

    private float FindLimit(ScoreHistogram squares)
    {
        const float ClearSquare = SpikeStatistic.Clear * SpikeStatistic.Clear;
        double expected = model.ColumnRate * squares.Rows;
        float ofSpikes = Math.Min(ClearSquare, squares.ReachedByAtMost(expected + ExtraSpikes));
        float ofClearSpikes = squares.ReachedByAtMost(expected + ExtraClearSpikes);
        return Math.Max(model.Threshold, Math.Max(ofSpikes, ofClearSpikes));
    }

    private void NoteRaisedLimits(float[] scales)
    {
        // Chance alone raises the limit of Gaussian noise a little.
        const float Noticeable = 1.25f;
        string[] raised = [.. model.Columns.Where((_, at) => scales[at] >= Noticeable)];
        if (raised is []) return;
        NoticeLog.Raise(NoticeCode.ScoreCaveat,
            $"spikes are frequent in {NameLookup.List(raised)}, so only the larger ones raise an alarm; a higher --false-alarm-rate "
            + "flags more");
    }
}
