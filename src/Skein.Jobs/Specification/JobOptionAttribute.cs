using Skein.Core.Compression;

namespace Skein.Jobs.Specification;

/// <summary>Declares a property of <see cref="JobSpec"/> as a flag of <c>skein train</c> and a key of <c>job.json</c>.</summary>
/// <remarks>
/// The property is a bool, a string, a list of strings (a repeatable flag), or a nullable int, long, float or double. A nullable
/// bool is a flag whose false differs from its default. A task names the data options that it accepts itself, in its own folder.
/// A name without leading dashes declares only a key, for a decision that a run stores.
/// </remarks>
[AttributeUsage(AttributeTargets.Property)]
internal sealed class JobOptionAttribute(HelpGroup group, Effect effect, string name, string? valueName, string description) : Attribute
{
    /// <summary>The value name of a string option whose values a file may write as booleans.</summary>
    public const string TrueOrFalse = "true|false";

    /// <summary>Stands for <see cref="CompressionMethod.Choices"/> in a description, which must be a constant.</summary>
    public const string CompressionChoices = "{compression choices}";

    /// <summary>Stands for <see cref="CompressionMethod.PointToPointChoices"/> in a description.</summary>
    public const string PointToPointChoices = "{point-to-point compression choices}";

    /// <summary>Declares a flag that takes no value.</summary>
    public JobOptionAttribute(HelpGroup group, Effect effect, string name, string description)
        : this(group, effect, name, null, description) { }

    public HelpGroup Group => group;

    public Effect Effect => effect;

    public string Name => name;

    public string? ValueName => valueName;

    public string Description { get; } = FillInChoices(description);

    /// <summary>The description in <c>skein federated</c>, where the option means something else there.</summary>
    public string? FederatedHelp { get; set => field = value is null ? null : FillInChoices(value); }

    public double AtLeast { get; set; } = double.NegativeInfinity;

    public double Above { get; set; } = double.NegativeInfinity;

    public double AtMost { get; set; } = double.PositiveInfinity;

    public double Below { get; set; } = double.PositiveInfinity;

    /// <summary>The valid values of a string; null for any.</summary>
    public string[]? Choices { get; set; }

    /// <summary>What a refusal calls one of the <see cref="Choices"/>. Default: the words of the option's name.</summary>
    public string? Noun { get; set; }

    /// <summary>The option without which this one has no effect, followed by whatever else the refusal should say.</summary>
    public string? Needs { get; set; }

    /// <summary>The strategies that accept the option. Default: those of its <see cref="Group"/>.</summary>
    public StrategySet For { get; set; } = SectionAttribute.Of(group).Accepting;

    /// <summary>Whether the hosts of a job may differ in the value. By default, they may not.</summary>
    public Locality Locality { get; set; }

    /// <summary>A value that asks for nothing, so that every strategy accepts it.</summary>
    public string? Neutral { get; set; }

    /// <summary>Whether the option affects only speed, so that other strategies note that it is unused instead of refusing it.</summary>
    public bool IsHint { get; set; }

    /// <summary>Whether the value may be a local path, which <c>job.json</c> records as an absolute one.</summary>
    public bool IsPath { get; set; }

    /// <summary>False for an option that ties the job to one execution, and is therefore left out of <c>job.json</c>.</summary>
    public bool IsRecorded { get; set; } = true;

    /// <summary>Whether any resume may change the value, even that of a learner or of a finished run. It is then only named.</summary>
    public bool IsAdjustable { get; set; }

    /// <summary>Whether a resumed job takes the value from its run, so that its command need not repeat it.</summary>
    public bool IsKeptByRun { get; set; }

    /// <summary>Whether a string's flag may be repeated, or its key be a list. The values are joined by commas.</summary>
    public bool JoinsValues { get; set; }

    /// <summary>Whether the flag may be written without a value, which is stored as an empty string.</summary>
    public bool ValueIsOptional { get; set; }

    private static string FillInChoices(string text) => text
        .Replace(CompressionChoices, CompressionMethod.Choices, StringComparison.Ordinal)
        .Replace(PointToPointChoices, CompressionMethod.PointToPointChoices, StringComparison.Ordinal);
}
