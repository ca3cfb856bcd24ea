using System.Text.Json;
using Skein.TestKit;
using Xunit.Sdk;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>A half-trained run of any release resumes on the rows that it began with, and with the same features.</summary>
[Trait("Tier", "Full")]
public sealed class ReleasedRowTests : IDisposable
{
    private readonly string before = Environment.CurrentDirectory;
    private ReleaseScenario? scenario;

    public static TheoryData<string> Scenarios => [.. ResumedRows.Scenarios];

    public void Dispose()
    {
        Environment.CurrentDirectory = before;
        scenario?.Dispose();
    }

    [Theory]
    [MemberData(nameof(Scenarios))]
    public async Task A_resumed_run_trains_on_its_released_rows_and_on_no_held_out_one(string name)
    {
        ObservedRows[] observed = await ResumedRows.ObserveAsync(name, Enter(name));

        ReleasedRows[] now = Array.ConvertAll(observed, ReleasedRows.Of);
        if (!File.Exists(PathOfRows(name))) OfferToFreeze(name, now);
        ReleasedRows[] released = ReadReleasedRows(name);
        Assert.Equal(released.Length, observed.Length);
        Assert.All(released.Zip(observed), static fit => fit.First.AssertSame(fit.Second));
    }

    [Theory]
    [InlineData("e6fa931b/window", "sales.csv --target units --window 3 --time-column month --group-column shop --model linear")]
    [InlineData("347dc2e8/streamed-images", "shards")]
    [InlineData("347dc2e8/fine-tuning-on-texts", "texts --model llama2 --context 32")]
    public async Task The_same_job_under_the_rules_of_a_new_run_fails_the_comparison(string name, string job)
    {
        Enter(name);
        ObservedRows observed = await ResumedRows.ObserveAsync($"train {job} --run-dir new-run".Split(' '));
        Assert.ThrowsAny<XunitException>(() => ReadReleasedRows(name).Single().AssertSame(observed));
    }

    // These tasks do not scale their features by the training rows, so a row keeps its identity in another split. The rules
    // of a stored run keep the job from refitting on all rows.
    [Theory]
    [InlineData("e6fa931b/trees", "claims.csv --target cost --column note:text --model trees")]
    [InlineData("e6fa931b/recommendation", "purchases.csv --task recommend --user-column user --item-column item --target count")]
    public async Task The_same_job_with_another_seed_is_seen_to_train_on_held_out_rows(string name, string job)
    {
        Enter(name);
        using var stored = new StoredRules(5);
        ObservedRows observed = await ResumedRows.ObserveAsync($"train {job} --seed 1 --run-dir new-run".Split(' '));
        Assert.NotEqual(0, ReadReleasedRows(name).Single().CountLeaks(observed));
    }

    private static string PathOfRows(string name) => Path.Combine(ReleaseScenario.Root, $"{name}.rows.json");

    private static ReleasedRows[] ReadReleasedRows(string name) =>
        JsonSerializer.Deserialize<ReleasedRows[]>(File.ReadAllText(PathOfRows(name)), ReleasedRows.Json)!;

    private static void OfferToFreeze(string name, ReleasedRows[] rows)
    {
        string file = Path.Combine(AppContext.BaseDirectory, Path.GetFileName(PathOfRows(name)));
        File.WriteAllText(file, JsonSerializer.Serialize(rows, ReleasedRows.Json) + "\n");
        Assert.Fail($"{PathOfRows(name)} is missing: if this checkout is that release, copy {file} there");
    }

    private ReleaseScenario Enter(string name)
    {
        scenario = new ReleaseScenario(name);
        Environment.CurrentDirectory = scenario.Folder;
        return scenario;
    }
}
