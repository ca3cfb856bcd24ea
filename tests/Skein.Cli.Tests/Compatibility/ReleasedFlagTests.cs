using System.CommandLine;
using Skein.TestKit;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Every command, argument and flag of a release is still accepted, with as many values as it took then.</summary>
public sealed class ReleasedFlagTests
{
    public static TheoryData<string> Releases =>
        [.. Directory.GetDirectories(ReleaseScenario.Root).Select(static folder => Path.GetFileName(folder))];

    [Theory]
    [MemberData(nameof(Releases))]
    public void Released_command_lines_are_still_accepted(string release)
    {
        Symbol[] now = [.. Describe(InProcess.Root, "skein")];
        // The next release is frozen from this file.
        File.WriteAllLines(Path.Combine(AppContext.BaseDirectory, "commands.tsv"), now.Select(static symbol => symbol.ToString()));
        Symbol[] then = [.. File.ReadLines(Path.Combine(ReleaseScenario.Root, release, "commands.tsv")).Select(Symbol.Parse)];

        Assert.NotEmpty(then);
        Assert.All(then, old => Assert.True(now.Any(symbol => symbol.Accepts(old)), $"no longer accepted: {old}"));
        // A new required flag or argument would break every command line that lacks it.
        Assert.DoesNotContain(now, symbol => symbol.IsRequired && then.Any(old => old.Command == symbol.Command)
            && !then.Any(old => old.IsRequired && symbol.Accepts(old)));
    }

    private static IEnumerable<Symbol> Describe(Command command, string path)
    {
        yield return new Symbol(path, "", 0, 0, false);
        foreach ((int at, Argument argument) in command.Arguments.Index())
        {
            (int min, int max) = (argument.Arity.MinimumNumberOfValues, argument.Arity.MaximumNumberOfValues);
            yield return new Symbol(path, $"#{at + 1}", min, max, min > 0 && !argument.HasDefaultValue);
        }

        foreach (Option option in command.Options)
        {
            foreach (string name in option.Aliases.Prepend(option.Name))
            {
                yield return new Symbol(
                    path, name, option.Arity.MinimumNumberOfValues, option.Arity.MaximumNumberOfValues, option.Required);
            }
        }

        foreach (Command child in command.Subcommands)
        {
            foreach (Symbol symbol in child.Aliases.Prepend(child.Name).SelectMany(name => Describe(child, $"{path} {name}")))
            {
                yield return symbol;
            }
        }
    }

    /// <summary>A command itself (no name), its Nth argument (#N), or one spelling of a flag.</summary>
    private sealed record Symbol(string Command, string Name, int Min, int Max, bool IsRequired)
    {
        public static Symbol Parse(string line) => line.Split('\t') is [var command, var name, var min, var max, var need]
            ? new Symbol(command, name, int.Parse(min), int.Parse(max), need == "required")
            : throw new FormatException(line);

        public bool Accepts(Symbol old) =>
            Command == old.Command && Name == old.Name && Min <= old.Min && Max >= old.Max && (old.IsRequired || !IsRequired);

        public override string ToString() => $"{Command}\t{Name}\t{Min}\t{Max}\t{(IsRequired ? "required" : "optional")}";
    }
}
