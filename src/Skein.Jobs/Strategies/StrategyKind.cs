namespace Skein.Jobs;

/// <summary>One value of <c>--strategy</c>.</summary>
/// <param name="Name">The value.</param>
/// <param name="Options">The flags that it accepts in addition to those that every strategy accepts.</param>
/// <param name="Read">Validates these flags, sets <see cref="TrainOptions.Strategy"/>, and adjusts other options if necessary.</param>
internal sealed record StrategyKind(string Name, IReadOnlyList<string> Options, Func<JobSpec, TrainOptions, TrainOptions> Read)
{
    /// <summary>What other strategies' flags require, where that is more helpful than a list of strategies.</summary>
    public IReadOnlyDictionary<string, string> Needs { get; init; } = new Dictionary<string, string>();
}
