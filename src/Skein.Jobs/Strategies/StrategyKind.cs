namespace Skein.Jobs.Strategies;

/// <summary>One value of <c>--strategy</c>.</summary>
/// <param name="Name">The value.</param>
/// <param name="Flag">The flag by which options declare that it accepts them.</param>
/// <param name="Read">Parses and validates its options.</param>
internal sealed record StrategyKind(string Name, StrategySet Flag, Func<JobSpec, ValidatedJob, TrainStrategy> Read)
{
    public bool Accepts(string option) => JobOption.Get(option).IsFor(Flag);
}
