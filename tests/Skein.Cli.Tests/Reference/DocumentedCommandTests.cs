using System.CommandLine;
using System.CommandLine.Parsing;
using Skein.Cli.Bench;
using Skein.Cli.Launch;
using Skein.Cli.Plan;
using Skein.Cli.Train;
using Skein.Hosting.Launching;
using Skein.Jobs.Resolving;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>What the documents say can be typed, the command understands. Skein.EndToEnd runs what takes seconds.</summary>
public sealed class DocumentedCommandTests : IDisposable
{
    private static readonly string[] Names = ["skein", "./skein"];

    private readonly string before = Environment.CurrentDirectory;
    private readonly DirectoryInfo folder = Directory.CreateTempSubdirectory("skein-documented-");

    // Like a fresh checkout: the real one may hold the runs of a user who has followed the documents.
    public DocumentedCommandTests()
    {
        string data = folder.CreateSubdirectory("data").FullName;
        foreach (string file in Directory.GetFiles(Repository.PathOf("data"))) File.Copy(file, Path.Combine(data, Path.GetFileName(file)));
        File.Copy(Repository.PathOf("README.md"), Path.Combine(folder.FullName, "README.md"));
        Environment.CurrentDirectory = folder.FullName;
    }

    public void Dispose()
    {
        Environment.CurrentDirectory = before;
        folder.Delete(recursive: true);
    }

    /// <summary>Place and words of each command in a block.</summary>
    public static TheoryData<string, string[]> Commands
    {
        get
        {
            var commands = new TheoryData<string, string[]>();
            IEnumerable<CodeBlock> ofPackages = Document.OfPackages.SelectMany(static page => page.Blocks);
            foreach (CodeBlock block in Document.BlocksOf("sh").Concat(ofPackages.Where(static block => block.Language == "sh")))
            {
                foreach (string[] words in ShellCommand.Read(block.Code))
                {
                    if (words.Any(Names.Contains) && !IsInstall(words)) commands.Add(block.Place, words);
                }
            }

            return commands;
        }
    }

    /// <summary>Page and command of what stands in the text.</summary>
    public static TheoryData<string, string> Mentions
    {
        get
        {
            var mentions = new TheoryData<string, string>();
            foreach (Document document in Document.All)
            {
                IEnumerable<string> commands = document.InlineCode.Where(static code => Names.Contains(code.Split(' ')[0]));
                foreach (string command in commands.Distinct().Where(static command => !IsInstall(command.Split(' '))))
                {
                    mentions.Add(document.Path, command);
                }
            }

            return mentions;
        }
    }

    [Theory]
    [MemberData(nameof(Commands))]
    [Trait("Tier", "Full")]
    public void A_command_that_a_document_shows_is_accepted_and_its_numbers_fit_together(string place, string[] words)
    {
        int? ranks = null;
        for (int i = 0; i < words.Length; i++)
        {
            // One command may start others: skein launch … -- ./skein train …
            if (Names.Contains(words[i])) ranks = Check($"{place}: {string.Join(' ', words)}", words[(i + 1)..], ranks);
        }
    }

    [Theory]
    [MemberData(nameof(Mentions))]
    [Trait("Tier", "Full")]
    public void A_command_that_a_text_mentions_exists_and_has_the_options(string page, string mention)
    {
        Command command = InProcess.Root;
        var known = new HashSet<string>(NamesOf(command));
        foreach (string word in mention.Split(' ').Skip(1).Select(static word => word.Trim('[', ']')))
        {
            if (word == "--") break;
            if (command.Subcommands.FirstOrDefault(next => next.Name == word) is { } subcommand)
            {
                command = subcommand;
                known.UnionWith(NamesOf(command));
            }

            if (word.StartsWith('-')) Assert.True(known.Contains(word), $"{page}: `{mention}`: {command.Name} has no option {word}");
        }

        bool needsCommand = mention.Split(' ').Skip(1).Any(static word => !word.StartsWith('-'));
        Assert.True(command is not RootCommand || !needsCommand, $"{page}: `{mention}` names no command");
    }

    /// <returns>The number of ranks that the command starts programs of others as; null for none.</returns>
    private static int? Check(string what, string[] arguments, int? ranks)
    {
        ParseResult parsed = InProcess.Root.Parse(arguments);
        Assert.True(parsed.Errors.Count == 0, $"{what}: {string.Join("; ", parsed.Errors)}");
        switch (parsed.CommandResult.Command.Name)
        {
            case "train" when parsed.CommandResult.Parent is CommandResult { Command: RootCommand }:
                AllowMissingFiles(arguments, () =>
                {
                    if (ranks is { } known) JobResolver.Validate(TrainSyntax.Read(parsed), known);
                    else TrainSyntax.Read(parsed).Validate();
                });
                break;
            case "plan":
                AllowMissingFiles(arguments, () => PlanSyntax.Read(parsed));
                break;
            case "bench":
                BenchOptions.Read(parsed);
                break;
            case "launch":
                LaunchOptions launch = LaunchCommand.ReadOptions(parsed);
                return launch.Nodes * launch.ProcessesPerNode;
        }

        return null;
    }

    private static void AllowMissingFiles(string[] arguments, Action read)
    {
        try
        {
            read();
        }
        catch (UsageException error) when (arguments.Any(file => error.Message.Contains($"{file} does not exist")))
        {
            // The command names a file of the reader's, or one that an earlier command writes.
        }
    }

    // The checkout's script handles this one itself; the package tests run it.
    private static bool IsInstall(string[] words) => words is ["./skein", "install", ..];

    private static IEnumerable<string> NamesOf(Command command) =>
        command.Options.SelectMany(static option => option.Aliases.Append(option.Name));
}
