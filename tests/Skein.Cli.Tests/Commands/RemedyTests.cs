using System.Text.RegularExpressions;
using static Skein.Cli.Tests.InProcess;

namespace Skein.Cli.Tests;

/// <summary>A suggested remedy works when pasted, whatever the column is called.</summary>
public sealed class RemedyTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-remedies-").FullName;

    public static TheoryData<string> Names => ["Petal length", "owner's \"note\"", "paid, net", "$HOME; *"];

    private string Data => Path.Combine(folder, "data.csv");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [Trait("Tier", "Full")]
    [MemberData(nameof(Names))]
    [Trait("Platform", "Unix")]
    public async Task A_leak_is_reported_once_and_its_remedy_removes_it(string name)
    {
        WriteTable(name, static row => row % 2 == 0 ? "open" : "paid");
        string[] train = ["train", Data, "--target", "y", "--max-steps", "1", "--run-dir", Path.Combine(folder, "run")];

        string warning = Assert.Single(await SucceedsAsync(train), IsLeak);
        string[] remedy = await PastedText.SplitAsync(warning[warning.LastIndexOf("--ignore ", StringComparison.Ordinal)..]);

        Assert.Equal(["--ignore", name], remedy);
        Assert.DoesNotContain(await SucceedsAsync([.. train, .. remedy]), IsLeak);
        Assert.Contains($"{Data}: 300 rows, 2 columns", await SucceedsAsync(["data", "inspect", Data, .. remedy]));

        static bool IsLeak(string line) => line.Contains("target leakage", StringComparison.Ordinal);
    }

    [Theory]
    [MemberData(nameof(Names))]
    [Trait("Platform", "Unix")]
    public async Task The_suggested_type_reads_a_refused_column(string name)
    {
        WriteTable(name, static row => row == 200 ? "many" : $"{row}.5");

        (int code, _, string[] errors) = await RunAsync("data", "inspect", Data, "--column", $"{name}:number");
        string[] remedy = await PastedText.SplitAsync(Regex.Match(errors[^1], "--column .*:category'").Value);

        Assert.Equal(ExitCodes.BadUsage, code);
        Assert.Equal(["--column", $"{name}:category"], remedy);
        await SucceedsAsync(["data", "inspect", Data, .. remedy]);
        Assert.DoesNotContain("category", Advice.Without("--column", errors[^1]), StringComparison.Ordinal);
    }

    [Fact]
    public Task Recall_as_a_goal_is_refused_with_its_alternatives()
    {
        WriteTable("z", static row => $"{row % 7}");
        return RefusesAsync(
            "--metric is recall…f1…--threshold…", "train", Data, "--target", "y", "--metric", "recall", "--run-dir", $"{folder}/run");
    }

    private void WriteTable(string name, Func<int, string> cell)
    {
        var random = new Random(1);
        string header = $"x,\"{name.Replace("\"", "\"\"", StringComparison.Ordinal)}\",y";
        File.WriteAllLines(Data, [header, .. Enumerable.Range(0, 300).Select(row => $"{random.NextDouble()},{cell(row)},{row % 2}")]);
    }
}
