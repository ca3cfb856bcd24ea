namespace Skein.Training;

/// <summary>
/// Schedules for <see cref="Trainer{TBatch}.LearningRate"/> that rise linearly from 0 and then decay. They equal transformers'
/// <c>get_constant_schedule_with_warmup</c>, <c>get_linear_schedule_with_warmup</c> and <c>get_cosine_schedule_with_warmup</c>, except that
/// the cosine stays at 0 after its last step. They depend only on the step, so a resumed run continues them.
/// </summary>
public static class WarmupSchedule
{
    /// <summary>Returns a schedule that stays at its peak after the warm-up.</summary>
    /// <param name="peak">The learning rate at the end of the warm-up.</param>
    /// <param name="warmupSteps">The length of the warm-up, 0 or more.</param>
    public static Func<long, double> Constant(double peak, long warmupSteps) => Create(peak, warmupSteps, 1, static _ => 1);

    /// <summary>Returns a schedule that decays to 0 in a straight line.</summary>
    /// <param name="peak">The learning rate at the end of the warm-up.</param>
    /// <param name="warmupSteps">The length of the warm-up, 0 or more.</param>
    /// <param name="totalSteps">The step at which the rate reaches 0, counted from the start of the warm-up; 1 or more.</param>
    public static Func<long, double> Linear(double peak, long warmupSteps, long totalSteps) =>
        Create(peak, warmupSteps, totalSteps, static progress => 1 - progress);

    /// <summary>Returns a schedule that decays to 0 along half a cosine wave (Loshchilov and Hutter 2017, "SGDR").</summary>
    /// <inheritdoc cref="Linear" path="/param"/>
    public static Func<long, double> Cosine(double peak, long warmupSteps, long totalSteps) =>
        Create(peak, warmupSteps, totalSteps, static progress => (1 + Math.Cos(Math.PI * progress)) / 2);

    private static Func<long, double> Create(double peak, long warmupSteps, long totalSteps, Func<double, double> decay)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(warmupSteps);
        ArgumentOutOfRangeException.ThrowIfLessThan(totalSteps, 1);
        double length = Math.Max(1, totalSteps - warmupSteps);
        return step => peak * (step < warmupSteps ? (double)step / warmupSteps : decay(Math.Min(1, (step - warmupSteps) / length)));
    }
}
