using Skein.TestKit;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary>A message about the user's data names the real mistake, and small tables get few notes.</summary>
[Trait("Tier", "Full")]
public sealed class DataMessageTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-messages-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("hour", 24, 0, "--frequency day…2024-03-01T14:00")]
    [InlineData("hour", 6, 0, "--frequency day")]
    [InlineData("day", 7 * 24, 0, "--frequency week")]
    [InlineData("day", 0, 1, "--frequency month")]
    [InlineData("week", 0, 1, "--frequency month")]
    [InlineData("month", 0, 3, "remove the option")]
    public async Task A_frequency_finer_than_the_times_is_refused_with_one_that_works(string period, int hours, int months, string remedy)
    {
        var start = new DateTime(2020, 1, 31, 0, 0, 0, DateTimeKind.Unspecified);
        IEnumerable<string> rows =
            Enumerable.Range(0, 80).Select(row => $"{start.AddMonths(row * months).AddHours(row * hours):s},{row % 7}");
        string table = Write("sales.csv", ["date,sales", .. rows]);
        string[] command =
            ["train", table, "--task", "forecast", "--target", "sales", "--time-column", "date", "--horizon", "2", "--run-dir", Run];

        await InProcess.RefusesAsync($"--frequency {period} is finer…'date'…{remedy}", [.. command, "--frequency", period]);

        string[] advised = remedy.StartsWith("--", StringComparison.Ordinal) ? remedy.Split('…')[0].Split(' ') : [];
        await InProcess.SucceedsAsync([.. command, .. advised]);
    }

    [Theory]
    [InlineData("data.yaml", "train: ../train/images\nnames: [cat]", "", "--task detection")]
    [InlineData("data.yml", "path: .\nnames:\n  0: cat", "--image-size 64", "--task detection")]
    [InlineData("coco.json", "{\"info\": {},\n\"images\": [{\"id\": 1}]}", "", "--task detection")]
    [InlineData("rows.json", "{\"images\": [{\"id\": 1}]}\n{\"images\": []}", "", "--target")]
    [InlineData("job.yaml", "epochs: 1\nworkload: digits", "", "--config")]
    [InlineData("job.json", "{\"workload\": \"digits\"}", "", "--config")]
    public async Task A_description_is_told_from_a_table(string name, string text, string options, string remedy)
    {
        string file = Write(name, [text]);
        string[] more = options.Split(' ', StringSplitOptions.RemoveEmptyEntries);

        await InProcess.RefusesAsync($"…{remedy}…", ["train", file, .. more]);
    }

    [Theory]
    [InlineData(false, "does not exist")]
    [InlineData(true, "has no images")]
    public async Task Missing_images_are_not_blamed_on_the_weights(bool exists, string problem)
    {
        string images = Path.Combine(folder, "photos");
        if (exists) Directory.CreateDirectory(images);

        await InProcess.RefusesAsync($"{images} {problem}…", "train", images, "--model", Write("resnet18.pth", ["never read"]));
    }

    [Fact]
    public async Task A_label_that_differs_is_shown_beside_the_trained_one()
    {
        string[] command = ["train", WriteIncomes(), "--target", "y", "--model", "trees", "--trees", "3"];
        string dotted = Write("dotted.csv", ["x,y", "1,>50K.", "2,>50K."]);
        string mixed = Write("mixed.csv", ["x,y", "1,>50K.", "2,>50K", "3,<=50K"]);

        await InProcess.RefusesAsync("…'>50K.'…'>50K'…", [.. command, "--test-data", dotted, "--run-dir", Run]);
        string[] trained = await InProcess.SucceedsAsync([.. command, "--test-data", mixed, "--run-dir", Run]);
        string[] evaluated = await InProcess.SucceedsAsync("evaluate", Run, mixed);

        MessageAssert.Names("1 row…'>50K.'…'>50K'", string.Join('\n', trained));
        MessageAssert.Names("1 row…'>50K.'…'>50K'", string.Join('\n', evaluated));
    }

    [Theory]
    [InlineData(1, false, false)]
    [InlineData(3, true, true)]
    [InlineData(100, false, true)]
    public async Task Copied_test_rows_get_a_warning_if_they_are_many_or_change_a_metric(int copies, bool areRare, bool isWarned)
    {
        // The first rows are the only ones of a rare class that the model can find.
        string Line(int row) => areRare
            ? $"{row}.5,{row < 40 || row % 200 == 199}"
            : FormattableString.Invariant($"{Math.Sin(row) + (row % 2):F9},{row % 2 == 0}");
        string training = Write("train.csv", ["x,y", .. Enumerable.Range(0, 400).Select(Line)]);
        string test = Write("test.csv", ["x,y", .. Enumerable.Range(0, copies).Concat(Enumerable.Range(400, 1000)).Select(Line)]);

        await InProcess.SucceedsAsync("train", training, "--test-data", test, "--target", "y", "--model", "trees", "--run-dir", Run);

        TrainSummary run = TrainSummary.Read(Run)!;
        Assert.NotNull(run.UnseenTestMetrics);
        Assert.Equal(isWarned ? 1 : 0, run.Notices.Count(static notice => notice.Code == "duplicate-leakage"));
    }

    [Fact]
    public async Task An_identifier_gets_one_note_and_a_single_duplicate_none()
    {
        IEnumerable<string> rows = Enumerable.Range(0, 78)
            .Select(static row => FormattableString.Invariant($"{1000 + (7 * row * row)},{Math.Sin(row % 77):F5},{row % 77 % 2}"));
        string table = Write("staff.csv", ["EmployeeID,x,y", .. rows]);

        string[] lines = await InProcess.SucceedsAsync("train", table, "--target", "y", "--max-steps", "1", "--run-dir", Run);

        string note = Assert.Single(lines, static line => line.StartsWith("note:", StringComparison.Ordinal));
        MessageAssert.Names("EmployeeID…--column", note);
    }

    [Theory]
    [InlineData(256, true)]
    [InlineData(512, false)]
    public void A_longer_context_is_advised_only_if_the_model_has_one(int context, bool isAdvised) =>
        Assert.Equal(isAdvised, DataReport.AdviseContext(context, longest: 512).Contains("--context", StringComparison.Ordinal));

    private string WriteIncomes() =>
        Write("train.csv", ["x,y", .. Enumerable.Range(0, 99).Select(static row => $"{row}.5,{(row % 3 == 0 ? ">" : "<=")}50K")]);

    private string Write(string name, string[] lines)
    {
        string path = Path.Combine(folder, name);
        File.WriteAllLines(path, lines);
        return path;
    }
}
