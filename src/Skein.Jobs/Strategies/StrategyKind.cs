namespace Skein.Jobs;

/// <summary>One value of <c>--strategy</c>.</summary>
/// <param name="Name">The value.</param>
/// <param name="Flag">The flag by which options declare that it accepts them.</param>
/// <param name="Read">Validates its options, sets <see cref="TrainOptions.Strategy"/>, and adjusts other options if necessary.</param>
internal sealed record StrategyKind(string Name, Strategies Flag, Func<JobSpec, TrainOptions, TrainOptions> Read)
{
    /// <summary>Returns the feature of a job that cannot run Muon, or null. The recipe is chosen before <see cref="Read"/>.</summary>
    public Func<JobSpec, string?> FindObstacleToMuon { get; init; } = static _ => null;

    public bool Accepts(string option) => JobOption.Get(option).IsFor(Flag);
}
