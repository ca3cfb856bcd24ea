using System.CommandLine;

namespace Skein.Cli;

/// <summary>Declares options of commands.</summary>
internal static class NewOption
{
    /// <summary>Makes an option whose value is a word; null when it is not written.</summary>
    public static Option<string?> Text(string name, string helpName, string description) =>
        new(name) { HelpName = helpName, Description = description };

    /// <summary>Makes an option whose value is a number, or with a nullable type none when it is not written.</summary>
    public static Option<T> Number<T>(string name, string helpName, string description) =>
        new(name) { HelpName = helpName, Description = description };

    /// <summary>Makes an option that counts something of which there usually is 1; help adds that.</summary>
    public static Option<int> Count(string name, string helpName, string description) =>
        new(name) { HelpName = helpName, Description = description, DefaultValueFactory = static _ => 1 };

    /// <summary>Makes an option that has a value when it is not written; help adds that.</summary>
    public static Option<T> WithDefault<T>(string name, string helpName, string description, T value) =>
        new(name) { HelpName = helpName, Description = description, DefaultValueFactory = _ => value };

    /// <summary>Makes an option that must be written.</summary>
    public static Option<T> Required<T>(string name, string helpName, string description) =>
        new(name) { HelpName = helpName, Description = description, Required = true };

    /// <summary>Makes an option that may be written several times.</summary>
    public static Option<string[]> Repeated(string name, string helpName, string description) =>
        new(name) { HelpName = helpName, Description = description };

    /// <summary>Makes an option that is written or not.</summary>
    public static Option<bool> Flag(string name, string description) => new(name) { Description = description };
}
