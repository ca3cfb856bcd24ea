namespace Skein.Jobs;

/// <summary>Declares a property of <see cref="JobSpec"/> as a flag of <c>skein train</c> and a key of <c>job.json</c>.</summary>
/// <remarks>The property is a bool, a string, a list of strings (a repeatable flag), or a nullable int, long, float or double.</remarks>
[AttributeUsage(AttributeTargets.Property)]
internal sealed class JobOptionAttribute(string name, string? valueName, string description) : Attribute
{
    /// <summary>The value name of a string option whose values a file may write as booleans.</summary>
    public const string TrueOrFalse = "true|false";

    /// <summary>Declares a flag that takes no value.</summary>
    public JobOptionAttribute(string name, string description) : this(name, null, description) { }

    public string Name => name;

    public string? ValueName => valueName;

    public string Description => description;

    /// <summary>Whether the value may be a local path, which <c>job.json</c> records as an absolute one.</summary>
    public bool IsPath { get; set; }

    /// <summary>False for an option that ties the job to one execution, and is therefore left out of <c>job.json</c>.</summary>
    public bool IsRecorded { get; set; } = true;

    /// <summary>Whether the flag may be written without a value, which is stored as an empty string.</summary>
    public bool ValueIsOptional { get; set; }
}
