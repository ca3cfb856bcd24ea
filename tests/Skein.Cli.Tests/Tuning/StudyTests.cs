using Skein.Jobs.Tuning;

namespace Skein.Cli.Tests.Tuning;

/// <summary>Samplers, ASHA and the journal, on plain functions.</summary>
public sealed class StudyTests : IDisposable
{
    private static readonly SearchSpace Mixed = SearchSpace.Parse("x=uniform(-5,5) y=log(1e-3,1e3) n=int(0,20) kind=choice(a,1,2.5,true)");

    private readonly string folder = Directory.CreateTempSubdirectory("skein-study-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private string Journal => Path.Combine(folder, "study.jsonl");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Tpe_finds_better_values_than_random_search()
    {
        Assert.InRange(await MeanBestAsync(Sampler.Tpe), 0, await MeanBestAsync(Sampler.Random) / 2);

        static async Task<double> MeanBestAsync(Sampler sampler) => (await Task.WhenAll(Enumerable.Range(0, 8).Select(seed =>
            new Study(Mixed) { Sampler = sampler, Trials = 60, Seed = seed }.MinimizeAsync(Bowl, Token))))
            .Average(static r => r.Best!.Value!.Value);
    }

    [Theory]
    [InlineData(Sampler.Grid, 100)]
    [InlineData(Sampler.Tpe, 18)]
    [InlineData(Sampler.Tpe, 100)]
    [InlineData(Sampler.Random, 100)]
    public async Task A_discrete_space_is_covered_without_repeats(Sampler sampler, int trials)
    {
        var study = new Study(SearchSpace.Parse("a=log(0.01,1,3) b=int(1,5,2) c=choice(x,y)")) { Sampler = sampler, Trials = trials };
        StudyResult result = await study.MaximizeAsync(static trial => trial["a"] * trial["b"], Token);

        IEnumerable<string> all =
            from a in (string[])["0.01", "0.1", "1"] from b in "135" from c in "xy" select $"a={a} b={b} c={c}";
        Assert.Equal(all.Order(), result.Trials.Select(static trial => trial.DescribeParameters()).Order());
        Assert.Equal(5, result.Best!.Value);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Random_search_finds_the_rarest_values_before_it_stops_and_ASHA_still_completes_a_trial()
    {
        var study = new Study(SearchSpace.Parse("n=logint(1,300)")) { Sampler = Sampler.Random, Trials = 400, Scheduler = new() };
        StudyResult result = await study.MinimizeAsync(static trial => trial["n"], Token);

        Assert.Equal(Enumerable.Range(1, 300), result.Trials.Select(static trial => (int)trial["n"]).Order());
        Assert.Equal(1, result.Best!.Value);
    }

    [Fact]
    public async Task Asha_promotes_the_best_third_as_soon_as_a_rung_has_three()
    {
        List<string> calls = [];
        var study = new Study(SearchSpace.Parse("x=int(0,8)")) { Sampler = Sampler.Grid, Scheduler = new() };
        StudyResult result = await study.MinimizeAsync(trial =>
        {
            calls.Add($"{trial["x"]}@{trial.Budget * 9:0}");
            return trial["x"] + (1 / trial.Budget);
        }, Token);

        Assert.Equal("0@1 5@1 1@1 0@3 6@1 2@1 7@1 1@3 3@1 8@1 4@1 2@3 0@9", string.Join(' ', calls));
        Assert.Equal([9, 3, 1], result.Best!.Values);
        Assert.Equal(8, result.Trials.Count(static trial => trial.State == TrialState.Paused));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public async Task Failures_are_recorded_and_the_next_best_trial_completes(int parallel)
    {
        var study = new Study(SearchSpace.Parse("x=int(0,3)")) { Sampler = Sampler.Grid, Scheduler = new(), Parallel = parallel };
        StudyResult result = await study.MinimizeAsync(static trial => (trial["x"], trial.Budget) switch
        {
            (0, 1) => double.NaN,
            (1, _) => throw new InvalidOperationException("crashed"),
            var (x, _) => x,
        }, Token);

        Trial[] byX = [.. result.Trials.OrderBy(static trial => trial["x"])];
        Assert.Equal([TrialState.Diverged, TrialState.Failed, TrialState.Completed], byX[..3].Select(static trial => trial.State));
        Assert.Equal((null, "crashed", 2), (byX[0].Value, byX[1].Failure, result.Best!.Value));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_study_that_is_cut_off_anywhere_resumes_as_an_uninterrupted_one()
    {
        var study = new Study(Mixed) { Trials = 14, Scheduler = new(), Directory = folder, Resume = true };
        StudyResult whole = await study.MinimizeAsync(Bowl, Token);
        string journal = await File.ReadAllTextAsync(Journal, Token);
        int[] ends = [.. journal.Index().Where(static letter => letter.Item == '\n').Select(static letter => letter.Index + 1)];

        foreach (int length in (int[])[ends[0], ends[1], ends[8] + 20, ends[^8] - 1, ends[^1]])
        {
            await File.WriteAllTextAsync(Journal, journal[..length], Token);
            int calls = 0;
            StudyResult resumed = await study.MinimizeAsync(trial =>
            {
                calls++;
                return Bowl(trial);
            }, Token);

            // Each evaluation has two lines: its start and its result.
            Assert.Equal(((ends.Length - 1) / 2) - ((ends.Count(end => end <= length) - 1) / 2), calls);
            Assert.Equal(whole.Trials.Select(Describe), resumed.Trials.Select(Describe));
        }

        static (string, TrialState, double?) Describe(Trial trial) => (trial.DescribeParameters(), trial.State, trial.Value);
    }

    [Fact]
    public async Task Another_study_or_a_damaged_journal_is_refused_and_changes_nothing()
    {
        var study = new Study(Mixed) { Trials = 2, Directory = folder, Resume = true };
        await study.MinimizeAsync(Bowl, Token);
        string journal = await File.ReadAllTextAsync(Journal, Token);

        await RefusesAsync(study with { Resume = false }, journal, "--resume");
        await RefusesAsync(study with { Space = SearchSpace.Parse("x=uniform(-5,6)") }, journal + "{\"torn", "not 'x=uniform(-5,6)'");
        await RefusesAsync(study with { Seed = 1 }, journal, "seed 0, not 1");
        await RefusesAsync(study, journal.Replace("\"version\":1", "\"version\":2"), "upgrade Skein");
        await RefusesAsync(study, journal.Replace("\"number\":1", "\"number\":7"), "line 4 is damaged");
        await RefusesAsync(study, journal.Replace("\"n\":", "\"n\":99"), "line 2 is damaged");
        await RefusesAsync(study, "", "line 1 is damaged");

        async Task RefusesAsync(Study other, string content, string message)
        {
            await File.WriteAllTextAsync(Journal, content, Token);
            Assert.Contains(message, (await Assert.ThrowsAsync<UsageException>(() => other.MinimizeAsync(Bowl, Token))).Message);
            Assert.Equal(content, await File.ReadAllTextAsync(Journal, Token));
        }
    }

    private static double Bowl(Trial trial) => Math.Pow(trial["x"] - 1, 2) + Math.Pow(Math.Log10(trial["y"]), 2)
        + (Math.Abs(trial["n"] - 7) / 4) + (trial.Parameters["kind"] is 2.5 ? 0 : 1);
}
