using System.Text.RegularExpressions;

namespace Skein.Kubernetes;

/// <summary>A node taint that the pods tolerate. Immutable.</summary>
/// <param name="Key">The taint's key.</param>
/// <param name="Value">Its value; null tolerates any.</param>
/// <param name="Effect"><c>NoSchedule</c>, <c>PreferNoSchedule</c> or <c>NoExecute</c>; null tolerates any.</param>
public sealed partial record PodToleration(string Key, string? Value = null, string? Effect = null)
{
    /// <summary>Parses <c>KEY[=VALUE][:EFFECT]</c>, as <c>kubectl taint</c> writes taints.</summary>
    /// <exception cref="FormatException">The text does not have this form.</exception>
    public static PodToleration Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        return Pattern().Match(text) is { Success: true, Groups: var parts }
            ? new PodToleration(parts["key"].Value, Optional(parts["value"]), Optional(parts["effect"]))
            : throw new FormatException(
                $"--toleration is '{text}': expected KEY[=VALUE][:EFFECT], where EFFECT is NoSchedule, PreferNoSchedule or NoExecute");

        static string? Optional(Group part) => part.Success ? part.Value : null;
    }

    [GeneratedRegex(@"^(?<key>[A-Za-z0-9._/-]+)(=(?<value>[A-Za-z0-9._-]*))?(:(?<effect>NoSchedule|PreferNoSchedule|NoExecute))?\z")]
    private static partial Regex Pattern();
}
