namespace Skein.Workloads.Tasks;

/// <summary>How a network trains unless options say otherwise.</summary>
/// <param name="Settings">The optimizer, the batch size and the epochs.</param>
/// <param name="Decay">The <see cref="Workload.LearningRateSchedule"/>.</param>
/// <param name="Patience">The validations without improvement after which training stops; null if it never does.</param>
internal sealed record Recipe(Hyperparameters Settings, Func<long, long, double>? Decay, int? Patience)
{
    /// <summary>Skein's own schedules, by the names that runs store. A name keeps its curve for good.</summary>
    public static IReadOnlyDictionary<string, Func<long, long, double>?> Decays { get; } = new Dictionary<string, Func<long, long, double>?>
    {
        [ResolvedGroup.None] = null,
        ["cosine"] = Hyperparameters.CosineDecay,
        ["linear"] = DecayLinearly,
    };

    public static double DecayLinearly(long step, long steps) => Math.Max(0, 1 - ((double)step / steps));
}
