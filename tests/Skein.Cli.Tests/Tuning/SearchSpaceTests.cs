using Skein.Jobs.Tuning;
using Skein.Jobs.Tuning.Space;

namespace Skein.Cli.Tests.Tuning;

/// <summary>The syntax of search spaces, the distributions that they describe, and the mistakes that <c>skein tune</c> refuses.</summary>
public sealed class SearchSpaceTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-space-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(" --a = log( 1e-4 , 1e-1 ),\n b=int(2,10,4);c=logint(1,8)", "a=log(0.0001,0.1) b=int(2,10,4) c=logint(1,8)")]
    [InlineData("a=uniform(-1,1.0,3) b=choice(1,0.50,True,x y,'dp=2,pp=1',\"7\")",
        "a=uniform(-1,1,3) b=choice(1,0.5,true,x y,'dp=2,pp=1','7')")]
    public void A_space_has_a_normal_form(string text, string normal)
    {
        Assert.Equal(normal, SearchSpace.Parse(text).ToString());
        Assert.Equal(normal, SearchSpace.Parse(normal).ToString());
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Random_draws_follow_their_ranges()
    {
        var space = SearchSpace.Parse("log=log(1e-4,1) real=uniform(-1,3) whole=int(2,11,4) wide=logint(1,64) word=choice(a,b)");
        StudyResult result = await new Study(space) { Sampler = Sampler.Random, Trials = 1000 }
            .MinimizeAsync(static _ => 0, TestContext.Current.CancellationToken);

        Assert.Equal(0.25, Share(static trial => trial["log"] < 1e-3), 0.05);
        Assert.Equal(0.25, Share(static trial => trial["real"] < 0), 0.05);
        Assert.Equal(Math.Log(8.5 / 0.5) / Math.Log(64.5 / 0.5), Share(static trial => trial["wide"] <= 8), 0.05);
        Assert.Equal(0.125, Share(static trial => trial["real"] < 0 && trial.Parameters["word"] is "a"), 0.05);
        Assert.Equal(1, Share(static trial => trial["log"] is >= 1e-4 and <= 1 && trial["real"] is >= -1 and <= 3));
        Assert.Equal([2, 6, 10], result.Trials.Select(static trial => (long)trial.Parameters["whole"]).Distinct().Order());

        double Share(Func<Trial, bool> condition) => result.Trials.Count(condition) / 1000.0;
    }

    [Fact]
    public void A_range_of_a_whole_number_option_has_whole_numbers() => Assert.Equal(
        "batch-size=logint(16,256) epochs=choice(1,3,10) learning-rate=log(0.1,1)",
        JobSpace.Fit(SearchSpace.Parse("batch-size=log(16,256) epochs=log(1,10,3) learning-rate=log(0.1,1)")).ToString());

    [Theory]
    [InlineData("", "--space is empty…")]
    [InlineData("learning-rate", "--space has 'learning-rate': expected NAME=RANGE…")]
    [InlineData("epochs=int(1,2) learning-rate=log(1e-4,1e-1", "--space has 'learning-rate=log(1e-4,1e-1': expected NAME=RANGE…")]
    [InlineData("learning-rate=normal(0,1)", "…unknown range 'normal'…")]
    [InlineData("learning-rate=log(0,1)", "…bounds above 0")]
    [InlineData("learning-rate=log(1,0.1)", "…lower bound must be below…")]
    [InlineData("learning-rate=log(1)", "…expected log(LOW,HIGH)")]
    [InlineData("learning-rate=uniform(0.1,nan)", "…'nan' is not a finite number")]
    [InlineData("epochs=int(1,2.5)", "…'2.5' is not a whole number")]
    [InlineData("epochs=choice()", "…a value is missing")]
    [InlineData("epochs=choice(1,1.0)", "…1 is listed twice")]
    [InlineData("batch-size=int(1,2) batch_size=int(3,4)", "…batch_size has a range already…")]
    [InlineData("lr=log(0.1,1)", "--space has 'lr'…did you mean 'learning-rate'?")]
    [InlineData("run-dir=choice(a,b)", "…must be the same for all trials…")]
    [InlineData("learning-rate=uniform(-1,1)", "…--learning-rate is -1…")]
    [InlineData("epochs=choice(1,1.5)", "…--epochs is '1.5': expected a whole number")]
    [InlineData("epochs=int(1,2) optimizer=choice(sgd,lion)", "…unknown optimizer 'lion'…")]
    [InlineData("batch-size=choice(32,33)", "…33 is not divisible by 2 workers…", "--workers", "2")]
    [InlineData("learning-rate=log(0.1,1)", "--sampler grid needs discrete ranges…log(0.1,1,4)…", "--sampler", "grid")]
    [InlineData("epochs=int(1,2)", "--trials is 0…", "--trials", "0")]
    [InlineData("epochs=int(1,2)", "--parallel is 0…", "--parallel", "0")]
    [InlineData("epochs=int(1,2)", "unknown metric 'speed'…", "--metric", "speed")]
    [InlineData("epochs=int(1,2)", "--metric is rmse…choose one of: loss, accuracy", "--metric", "rmse")]
    [InlineData("epochs=int(1,2)", "--submit is 'pbs'…", "--submit", "pbs")]
    [InlineData("epochs=int(1,2)", "…missing.csv…", "missing.csv", "--target", "y")]
    public async Task A_mistake_is_one_line_and_creates_nothing(string space, string message, params string[] more)
    {
        await InProcess.RefusesAsync(message, ["tune", "--space", space, "--run-dir", Path.Combine(folder, "study"), .. more]);
        Assert.Empty(Directory.GetFileSystemEntries(folder));
    }
}
