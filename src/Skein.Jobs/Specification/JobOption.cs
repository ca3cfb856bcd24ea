using System.Globalization;
using System.Numerics;
using System.Reflection;
using System.Text.Json;
using Skein.Hosting.Launching;

namespace Skein.Jobs.Specification;

/// <summary>Describes one option of a <see cref="JobSpec"/>, for command lines, tuners and other code that works by name.</summary>
internal sealed class JobOption
{
    private readonly PropertyInfo property;

    private JobOption(PropertyInfo property, JobOptionAttribute declared)
    {
        this.property = property;
        Declared = declared;
        Key = KeyOf(declared.Name);
    }

    /// <summary>All options.</summary>
    public static IReadOnlyList<JobOption> All { get; } =
    [
        .. from property in typeof(JobSpec).GetProperties(BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic)
           let declared = property.GetCustomAttribute<JobOptionAttribute>()
           where declared is not null
           orderby declared.Group
           select new JobOption(property, declared),
    ];

    /// <summary>The flag, such as <c>--learning-rate</c>; or the key of a value that only a job file has.</summary>
    public string Name => Declared.Name;

    /// <summary>The key in a file, such as <c>learning_rate</c>.</summary>
    public string Key { get; }

    /// <summary>The placeholder for the value in the help text; null for a flag without a value.</summary>
    public string? ValueName => Declared.ValueName;

    /// <summary>The help text.</summary>
    public string Description => Declared.Description;

    /// <summary>The type of the value: bool, string, a list of strings, int, long, float or double.</summary>
    public Type ValueType => Nullable.GetUnderlyingType(property.PropertyType) ?? property.PropertyType;

    /// <summary>Whether the flag may be written without a value, which is stored as an empty string.</summary>
    public bool ValueIsOptional => Declared.ValueIsOptional;

    /// <summary>The options that have a flag. The others are decisions of Skein, which a run stores in its <c>job.json</c>.</summary>
    internal static IEnumerable<JobOption> Flags => All.Where(static option => option.HasFlag);

    /// <summary>The options that <c>job.json</c> and <see cref="JobSpec.Federated"/> list in a section of their own.</summary>
    internal static IEnumerable<JobOption> FederatedSection => Of(HelpGroup.Federated, HelpGroup.Privacy);

    internal JobOptionAttribute Declared { get; }

    /// <summary>The public property. It is named after the flag if the declaration is on an internal one.</summary>
    internal OptionProperty Property =>
        new(Name, property.GetMethod!.IsPublic ? property.Name : CultureInfo.InvariantCulture.TextInfo.ToTitleCase(Key), ValueType);

    internal bool HasFlag => Name.StartsWith("--", StringComparison.Ordinal);

    internal bool IsPath => Declared.IsPath;

    /// <summary>Whether the value names data or a model, which a checkpoint identifies by content instead.</summary>
    internal bool NamesInput => IsPath || Name is "--workload" or "--model";

    internal bool IsRecorded => Declared.IsRecorded;

    internal bool IsList => ValueType == typeof(IReadOnlyList<string>);

    /// <summary>Whether the value is a number or <c>auto</c>, which <see cref="JobSpec.AutoWorkers"/> holds.</summary>
    internal bool CountsWorkers => property.Name == nameof(JobSpec.Workers);

    internal string Expected =>
        ValueType == typeof(bool) ? "true or false"
        : CountsWorkers ? $"a whole number or {WorkerPlacement.Auto}"
        : ValueType == typeof(int) || ValueType == typeof(long) ? "a whole number"
        : ValueType == typeof(float) || ValueType == typeof(double) ? "a number such as 0.05"
        : IsList ? "a list of strings" : "a string";

    /// <summary>Returns the option named <c>learning-rate</c>, <c>--learning-rate</c> or <c>learning_rate</c>, or null.</summary>
    public static JobOption? Find(string name)
    {
        string key = KeyOf(name);
        return All.FirstOrDefault(option => option.Key == key);
    }

    /// <summary>Returns the option with this name, in any spelling that <see cref="Find"/> accepts.</summary>
    /// <exception cref="UsageException">There is none; the message suggests the nearest.</exception>
    public static JobOption Get(string name) =>
        Find(name) ?? throw new UsageException($"unknown option '{name}'; did you mean '{Nearest(name).Name[2..]}'?");

    /// <summary>Returns the option's value in a specification; null if it is not set, or is a flag that is off, as by default.</summary>
    public object? ValueIn(JobSpec spec)
    {
        object? value = property.GetValue(spec);
        if (value is null && CountsWorkers && spec.AutoWorkers) return WorkerPlacement.Auto;
        return value is false && property.PropertyType == typeof(bool) ? null : value;
    }

    /// <summary>Returns the command-line arguments that set this option as the specification does; none if it is not set.</summary>
    public IEnumerable<string> ToArguments(JobSpec spec) => ValueIn(spec) switch
    {
        null => [],
        true => [Name],
        "" when ValueIsOptional => [Name],
        IEnumerable<string> values => values.SelectMany(value => (string[])[Name, value]),
        _ => [Name, TextIn(spec)!],
    };

    /// <summary>Returns whether a strategy accepts this option, so that its help lists it.</summary>
    /// <exception cref="UsageException">The strategy is unknown.</exception>
    public bool AppliesTo(string strategy) => IsFor(StrategyTable.Find(strategy).Flag);

    internal static IEnumerable<JobOption> Of(params HelpGroup[] groups) => Flags.Where(option => groups.Contains(option.Declared.Group));

    internal static JobOption? FindFederated(string name) => FederatedSection.FirstOrDefault(option => option.Key == KeyOf(name));

    internal bool Affects(Effect effects) => (Declared.Effect & effects) != 0;

    internal bool IsFor(StrategySet strategy) => Declared.For.HasFlag(strategy);

    /// <summary>Returns a single value as on the command line; null if it is not set.</summary>
    internal string? TextIn(JobSpec spec) => ValueIn(spec) switch
    {
        null => null,
        true => "true",
        false => "false",
        var value => Convert.ToString(value, CultureInfo.InvariantCulture),
    };

    /// <exception cref="UsageException">The value is not one of the declared choices, or is outside the declared range.</exception>
    internal void Check(object value)
    {
        JobOptionAttribute rule = Declared;
        if (value is string text && rule.Choices is { } choices) Usage.OneOf(rule.Noun ?? Key.Replace('_', ' '), text, choices);
        if (value is not (int or long or float or double)) return;
        double number = Convert.ToDouble(value, CultureInfo.InvariantCulture);
        if (number >= rule.AtLeast && number > rule.Above && number <= rule.AtMost && number < rule.Below) return;
        (string Words, double Bound)[] bounds =
            [("at least", rule.AtLeast), ("greater than", rule.Above), ("at most", rule.AtMost), ("below", rule.Below)];
        string range = string.Join(" and ", from limit in bounds where double.IsFinite(limit.Bound) select $"{limit.Words} {limit.Bound}");
        if (value is int && rule.AtMost - rule.AtLeast == 2) range = $"{rule.AtLeast}, {rule.AtLeast + 1} or {rule.AtMost}";
        throw new UsageException($"{Name} is {value}: it must be {(range.Length > 0 ? range : "finite")}");
    }

    internal static string KeyOf(string name) => name.TrimStart('-').Replace('-', '_');

    /// <summary>Returns the option whose key is most like a misspelt one.</summary>
    internal static JobOption Nearest(string name) => Flags.MinBy(option => Spelling.Compare(name, option.Key))!;

    /// <summary>Changes a specification in place, so it must be a fresh copy.</summary>
    internal void SetValue(JobSpec spec, object? value)
    {
        if (Declared.JoinsValues && value is IEnumerable<string> values) value = values.Any() ? string.Join(',', values) : null;
        if (value is not null && !ValueType.IsInstanceOfType(value))
        {
            string text = Convert.ToString(value, CultureInfo.InvariantCulture)!;
            value = Parse(text) ?? throw new UsageException($"{Name} is '{text}': expected {Expected}");
        }

        bool isAuto = CountsWorkers && value is WorkerPlacement.Auto;
        if (CountsWorkers) typeof(JobSpec).GetProperty(nameof(JobSpec.AutoWorkers))!.SetValue(spec, isAuto);
        property.SetValue(spec, isAuto ? null : value);
    }

    /// <summary>Converts text to the option's type; null if it is not a valid value.</summary>
    internal object? Parse(string text)
    {
        if (CountsWorkers && text == WorkerPlacement.Auto) return text;
        return ValueType == typeof(string) ? text
            : IsList ? new[] { text }
            : ValueType == typeof(int) ? Number<int>()
            : ValueType == typeof(long) ? Number<long>()
            : ValueType == typeof(float) ? Number<float>()
            : ValueType == typeof(double) ? Number<double>()
            : ParseFlag(text);

        // Python writes 3.0 for a whole number that has been through floating-point arithmetic.
        object? Number<T>() where T : struct, INumber<T> =>
            Usage.TryParseNumber(text.EndsWith(".0", StringComparison.Ordinal) ? text[..^2] : text, out T number) ? number : null;
    }

    internal static bool? ParseFlag(string text) => text.ToUpperInvariant() switch
    {
        "TRUE" or "YES" or "ON" => true,
        "FALSE" or "NO" or "OFF" => false,
        _ => null,
    };

    internal void Write(Utf8JsonWriter json, JobSpec spec)
    {
        switch (ValueIn(spec))
        {
            case null: break;
            case bool isOn: json.WriteBoolean(Key, isOn); break;
            case string text when ValueName == "NAME=VALUE": WritePairs(json, text); break;
            case string text: json.WriteString(Key, text); break;
            case int number: json.WriteNumber(Key, number); break;
            case long number: json.WriteNumber(Key, number); break;
            case float number: json.WriteNumber(Key, number); break;
            case double number: json.WriteNumber(Key, number); break;
            case var values:
                json.WriteStartArray(Key);
                foreach (string value in (IEnumerable<string>)values) json.WriteStringValue(value);
                json.WriteEndArray();
                break;
        }
    }

    private void WritePairs(Utf8JsonWriter json, string text)
    {
        string[][] pairs = Array.ConvertAll(text.Split(','), static pair => pair.Split('=', 2));
        if (pairs.Any(static pair => pair.Length != 2))
        {
            json.WriteString(Key, text);
            return;
        }

        json.WriteStartObject(Key);
        foreach (string[] pair in pairs) json.WriteString(pair[0], pair[1]);
        json.WriteEndObject();
    }
}
