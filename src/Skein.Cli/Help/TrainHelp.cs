using System.CommandLine;
using Skein.Cli.Train;

namespace Skein.Cli.Help;

/// <summary>Arranges the help of <c>skein train</c>: examples, the common options, then the rest by topic.</summary>
internal static class TrainHelp
{
    /// <summary>The title of the options that belong to no group.</summary>
    public const string Ungrouped = "Other options";

    public static IReadOnlyList<HelpExample> Examples { get; } =
    [
        new("Train with data parallelism on two processes", "skein train digits --workers 2"),
        new(
            "Shard the model and save checkpoints; run the same command again to resume",
            "skein train fashion-mnist --workers 2 --strategy sharded --run-dir run --checkpoint-every 100 --resume"),
    ];

    public static bool IsFor(Command command) => command.Name == "train" && command.Options.Contains(TrainSyntax.Strategy);

    /// <summary>Sorts options into their groups.</summary>
    /// <param name="options">All options of the command.</param>
    /// <param name="strategy">The strategy whose options to show; null for all.</param>
    /// <exception cref="UsageException">The strategy is unknown.</exception>
    public static IEnumerable<(string Title, Option[] Options)> Arrange(Option[] options, string? strategy) =>
        from option in JobOption.All.Select(static known => JobFlags.Get(known.Name)).Intersect(options).Union(options)
        where strategy is null || JobOption.Find(option.Name)?.AppliesTo(strategy) != false
        orderby option.Name == "--help"
        group option by GroupOf(option) into section
        orderby section.Key is null, section.Key
        select (section.Key is { } known ? SectionAttribute.Of(known).Title : Ungrouped, section.ToArray());

    private static HelpGroup? GroupOf(Option option) => option.Name switch
    {
        "--config" or "--workloads" => HelpGroup.JobFiles,
        "--json" or "--verbose" or "--help" => HelpGroup.Output,
        var name => JobOption.Find(name)?.Declared.Group,
    };
}
