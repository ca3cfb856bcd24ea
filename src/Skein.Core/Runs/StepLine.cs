using System.Collections.Frozen;

namespace Skein.Core.Runs;

/// <summary>
/// The standard fields of a line of a metrics file. Times, counts and losses are means per step, so a sum over lines must weigh each by
/// <see cref="Steps"/>. A missing field is 0 unless its type is nullable. Immutable.
/// </summary>
internal sealed class StepLine
{
    // The first Means fields are averaged when lines are merged; the rest keep their last value.
    private const int Means = 14;

    private static readonly string[] Names =
    [
        "loss", "own_loss", "own_samples", "learning_rate", "samples", "step_seconds", "data_seconds", "forward_seconds",
        "backward_seconds", "communication_seconds", "optimizer_seconds", "checkpoint_seconds", "core_wait_seconds", "cpu_seconds",
        "elapsed_seconds", "rss_bytes", "tensors", "threads", "cores", "epoch", "test_accuracy", "largest_update_client",
        "largest_update_times_median",
    ];

    private static readonly FrozenDictionary<string, int> Fields =
        Names.Index().ToFrozenDictionary(static field => field.Item, static field => field.Index);

    private readonly double[] values = new double[Names.Length];

    internal StepLine(MetricParser line)
    {
        (Step, Round) = line.Axis == "step" ? ((long?)line.Step, (long?)null) : (null, line.Step);
        (Steps, IsExact, OwnLossIsFinite) = (line.Steps, line.Steps == 1, line.OwnLossIsFinite);
        Array.Fill(values, double.NaN);
        foreach (MetricValue value in line.Values)
        {
            if (!Fields.TryGetValue(value.Name, out int field)) continue;
            values[field] = value.Value;
            HasLoss |= value.Name == "loss";
            if (value.Name == "own_loss" && double.IsFinite(value.Max)) PeakOwnLoss = (value.Max, line.Step);
            if (value.Name == "learning_rate" && double.IsFinite(value.Min)) LearningRates = (value.Min, value.Max);
        }
    }

    /// <summary>Combines the steps <paramref name="first"/> to <paramref name="last"/> of consecutive lines that overlap them.</summary>
    public StepLine(ReadOnlySpan<StepLine> lines, long first, long last)
    {
        lines[^1].values.CopyTo(values, 0);
        Array.Clear(values, 0, Means);
        (Step, OwnLossIsFinite, IsExact, LearningRates) = (last, true, true, lines[0].LearningRates);
        Span<double> weights = stackalloc double[Means];
        foreach (StepLine line in lines)
        {
            int steps = (int)(Math.Min(last, line.Step!.Value) - Math.Max(first, line.FirstStep) + 1);
            for (int field = 0; field < Means; field++)
            {
                if (double.IsNaN(line.values[field])) continue;
                values[field] += steps * line.values[field];
                weights[field] += steps;
            }

            Steps += steps;
            IsExact &= line.IsExact;
            HasLoss |= line.HasLoss;
            OwnLossIsFinite &= line.OwnLossIsFinite;
            LearningRates = (Math.Min(LearningRates.Min, line.LearningRates.Min), Math.Max(LearningRates.Max, line.LearningRates.Max));
            if (line.PeakOwnLoss.Loss > PeakOwnLoss.Loss) PeakOwnLoss = line.PeakOwnLoss;
        }

        for (int field = 0; field < Means; field++) values[field] /= weights[field];
    }

    /// <summary>The last step that the line covers, from 1; null for a round.</summary>
    public long? Step { get; }

    /// <summary>The round of a federated run, from 1; null for a step.</summary>
    public long? Round { get; }

    /// <summary>The number of steps that the line covers.</summary>
    public int Steps { get; }

    /// <summary>The first step that the line covers, or its round.</summary>
    public long FirstStep => (Step ?? Round ?? 0) - Steps + 1;

    /// <summary>Whether each of the line's steps was recorded on its own, so that other ranks' values are directly comparable.</summary>
    public bool IsExact { get; }

    /// <summary>False if the loss of this rank's own samples was NaN or infinite.</summary>
    public bool OwnLossIsFinite { get; }

    /// <summary>The largest <see cref="OwnLoss"/> of a single step, and the last step of the line that recorded it.</summary>
    public (double Loss, long Step) PeakOwnLoss { get; }

    /// <summary>The range of the learning rate.</summary>
    public (double Min, double Max) LearningRates { get; }

    /// <summary>Whether a loss was recorded. A program that runs its own backward pass need not report one.</summary>
    public bool HasLoss { get; }

    /// <summary>The loss over all ranks; null if it was NaN or infinite, or was not recorded.</summary>
    public double? Loss => OrNull(0);

    /// <summary>The loss of this rank's samples; null if it had none.</summary>
    public double? OwnLoss => OrNull(1);

    /// <summary>The number of this rank's samples.</summary>
    public double OwnSamples => OrZero(2);

    /// <summary>The learning rate.</summary>
    public double LearningRate => OrZero(3);

    /// <summary>The number of samples over all ranks; 0 if differential privacy withholds it.</summary>
    public double Samples => OrZero(4);

    /// <summary>The duration of a step.</summary>
    public double StepSeconds => OrZero(5);

    /// <summary>The time spent waiting for data.</summary>
    public double DataSeconds => OrZero(6);

    /// <summary>The time spent in the forward pass.</summary>
    public double ForwardSeconds => OrZero(7);

    /// <summary>The time spent in the backward pass.</summary>
    public double BackwardSeconds => OrZero(8);

    /// <summary>The time spent waiting for other ranks.</summary>
    public double CommunicationSeconds => OrZero(9);

    /// <summary>The time spent in the optimizer.</summary>
    public double OptimizerSeconds => OrZero(10);

    /// <summary>The time spent waiting for checkpoints.</summary>
    public double CheckpointSeconds => OrZero(11);

    /// <summary>The time that the training thread waited for a core.</summary>
    public double CoreWaitSeconds => OrZero(12);

    /// <summary>The CPU time of all threads.</summary>
    public double CpuSeconds => OrZero(13);

    /// <summary>The time from the start of the writing process's training to the end of the line's last step.</summary>
    public double ElapsedSeconds => OrZero(14);

    /// <summary>The resident memory.</summary>
    public long RssBytes => (long)OrZero(15);

    /// <summary>The number of live tensors.</summary>
    public long Tensors => (long)OrZero(16);

    /// <summary>The number of LibTorch's compute threads.</summary>
    public int Threads => (int)OrZero(17);

    /// <summary>The number of cores that the process may use.</summary>
    public int Cores => (int)OrZero(18);

    /// <summary>The zero-based epoch.</summary>
    public int Epoch => (int)OrZero(19);

    /// <summary>The accuracy of an evaluation, if the line has one.</summary>
    public double? TestAccuracy => OrNull(20);

    /// <summary>The client with the largest update per step in a round; null if updates are hidden.</summary>
    public int? LargestUpdateClient => (int?)OrNull(21);

    /// <summary>That update's size relative to the median client's.</summary>
    public double? LargestUpdateTimesMedian => OrNull(22);

    /// <summary>The part of a step that does not depend on other ranks.</summary>
    public double OwnSeconds => StepSeconds - CommunicationSeconds;

    private double? OrNull(int field) => double.IsNaN(values[field]) ? null : values[field];

    private double OrZero(int field) => OrNull(field) ?? 0;
}
