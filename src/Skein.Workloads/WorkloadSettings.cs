using System.Globalization;

namespace Skein.Workloads;

/// <summary>Converts the settings of a <see cref="Workload.Configurable"/> workload to and from text.</summary>
internal static class WorkloadSettings
{
    /// <summary>Returns each of a workload's settings as <c>NAME=VALUE</c>; null if it has none.</summary>
    public static string[]? Format(Workload? workload) => workload is not { Settings.Count: > 0 }
        ? null
        : [.. workload.Settings.Select(static one => FormattableString.Invariant($"{one.Key}={Spelled(one.Value)}"))];

    /// <summary>Returns a workload's settings with the assignments applied. The last one for a name wins.</summary>
    /// <exception cref="ArgumentException">The workload does not declare a name, or a value has another type than the default.</exception>
    public static OrderedDictionary<string, object> Parse(Workload workload, IEnumerable<string> assignments)
    {
        OrderedDictionary<string, object> settings = new(workload.Settings);
        foreach (string assignment in assignments)
        {
            if (assignment.Split('=', 2) is not [var name, var text])
            {
                throw new ArgumentException($"--set is '{assignment}': expected NAME=VALUE");
            }

            if (!settings.TryGetValue(name, out object? current))
            {
                string known = settings.Count == 0 ? "it declares none" : $"choose one of: {string.Join(", ", settings.Keys)}";
                throw new ArgumentException($"the workload {workload.Name} has no setting '{name}'; {known}");
            }

            bool isNumber = double.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out double number);
            settings[name] = current switch
            {
                int => isNumber && number == (int)number ? (int)number : throw Mistyped("a whole number"),
                double => isNumber && double.IsFinite(number) ? number : throw Mistyped("a number such as 0.05"),
                bool => bool.TryParse(text, out bool flag) ? flag : throw Mistyped("true or false"),
                _ => text,
            };

            ArgumentException Mistyped(string expected) => new($"the setting {name} of {workload.Name} is '{text}': expected {expected}");
        }

        return settings;
    }

    private static object Spelled(object value) => value switch { true => "true", false => "false", _ => value };
}
