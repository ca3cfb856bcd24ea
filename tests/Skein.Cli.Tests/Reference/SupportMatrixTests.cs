using Skein.Jobs.Resolving;
using Skein.Jobs.Strategies;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>The manual's table of strategies says what they declare, and which options they refuse.</summary>
public sealed class SupportMatrixTests
{
    private const int Workers = 2;

    private static readonly Dictionary<string, Func<string, bool>> Columns = new()
    {
        ["Divides large data"] = static options => Resolve(options).DividesRows,
        ["Keeps the best epoch"] = static options => Resolve(options).Traits.CanValidate,
        ["`--elastic`"] = static options => Resolve(options).Traits.IsElastic,
        ["`--compression`"] = static options => IsAccepted($"{options} --compression int8"),
        ["`--balance`"] = static options => IsAccepted($"{options} --balance true"),
        ["Muon"] = static options => IsAccepted($"{options} --optimizer muon"),
    };

    [Fact]
    public void Every_strategy_with_several_workers_has_a_row()
    {
        string[] listed = [.. ReadRows().Select(static row => row["`--strategy`"].Trim('`').Split(' ')[0])];

        Assert.Equal(["single", "federated"], StrategyTable.All.Select(static kind => kind.Name).Except(listed));
    }

    [Fact]
    public void A_cell_starts_with_yes_exactly_if_the_strategy_supports_its_column() => Assert.All(ReadRows(), static row =>
    {
        string options = row["`--strategy`"].Trim('`');
        var documented = Columns.Keys.Where(column => row[column].StartsWith("Yes", StringComparison.Ordinal));
        var supported = Columns.Keys.Where(column => Columns[column](options));
        Assert.Equal($"{options}: {string.Join(", ", supported)}", $"{options}: {string.Join(", ", documented)}");
    });

    [Theory]
    [InlineData("gossip --gossip push", "--gossip push")]
    [InlineData("ddp --backup-workers 1", "--backup-workers")]
    public void The_refusal_of_an_elastic_job_names_the_option_that_rules_it_out(string options, string named)
    {
        var error = Assert.Throws<UsageException>(() => Resolve($"{options} --elastic 2:3"));

        Assert.Contains(named, error.Message, StringComparison.Ordinal);
    }

    private static IEnumerable<Dictionary<string, string>> ReadRows()
    {
        string[][] lines =
        [
            .. File.ReadLines(Repository.PathOf("docs/reference/support-matrix.md"))
                .SkipWhile(static line => !line.StartsWith("| `--strategy` |", StringComparison.Ordinal))
                .TakeWhile(static line => line.StartsWith('|'))
                .Select(static line => line.Trim('|').Split('|', StringSplitOptions.TrimEntries)),
        ];
        return lines.Skip(2).Select(cells => lines[0].Zip(cells).ToDictionary());
    }

    private static TrainStrategy Resolve(string options)
    {
        var spec = new JobSpec { Workload = "language-model", Workers = Workers };
        foreach (string[] option in $"--strategy {options}".Split(' ').Chunk(2)) spec = spec.With(option[0], option[1]);
        return JobResolver.Validate(spec, Workers).Strategy;
    }

    private static bool IsAccepted(string options) => Record.Exception(() => Resolve(options)) is not UsageException;
}
