using System.Collections.Immutable;

namespace Skein.Training.Callbacks;

/// <summary>The user's metrics that have not been reported with a step yet. Thread-safe.</summary>
internal sealed class LoggedMetrics
{
    private const int MaxNameLength = 128;
    private const int MaxNames = 256;

    private static readonly ImmutableSortedDictionary<string, double> None =
        ImmutableSortedDictionary.Create<string, double>(StringComparer.Ordinal);

    private ImmutableSortedDictionary<string, double> values = None;

    /// <summary>A snapshot, which later calls do not change.</summary>
    public IReadOnlyDictionary<string, double> Values => values;

    public void Set(string name, double value)
    {
        ArgumentException.ThrowIfNullOrWhiteSpace(name);
        if (name.Length > MaxNameLength || name.Any(char.IsControl))
        {
            throw new ArgumentException(
                $"a metric name must have at most {MaxNameLength} characters and no control character", nameof(name));
        }

        if (values.Count >= MaxNames && !values.ContainsKey(name))
        {
            throw new InvalidOperationException($"cannot log '{name}': a step has at most {MaxNames} metrics");
        }

        ImmutableInterlocked.Update(ref values, static (all, entry) => all.SetItem(entry.name, entry.value), (name, value));
    }

    public void SetAll(IReadOnlyDictionary<string, double> metrics)
    {
        if (metrics.Count == 0) return;
        foreach ((string name, double value) in metrics) Set(name, value);
    }

    public void Clear() => values = None;
}
