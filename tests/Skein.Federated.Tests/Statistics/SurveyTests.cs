using System.Text;
using Skein.Federated.Devices.Privacy.Accounting;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Privacy;
using Skein.Federated.Simulation;

namespace Skein.Federated.Tests.Statistics;

/// <summary>The queries for column statistics: what they compute, what they reveal, and what they cost.</summary>
public sealed class SurveyTests
{
    private static readonly StatisticsPlan Plan = new([new NumberPlan("x", -10, 30)], [new CategoryPlan("city", ["Bern"])]);

    [Theory]
    [InlineData(0, 1)]
    [InlineData(1.7e9, 1e-2)]
    [InlineData(-3e30, 1e29)]
    [InlineData(2e-20, 1e-21)]
    public void Exact_moments_equal_those_of_the_pooled_values_at_any_scale(double centre, double spread)
    {
        // The offsets −3 … 3 occur equally often: their mean is 0 and their variance 4.
        double[] values = [.. Enumerable.Range(0, 70).Select(row => centre + (spread * ((row / 10) - 3))), double.NaN];
        LocalColumns[] clients = [.. values.Chunk(25).Select(static own => Columns(own, new string?[own.Length]))];
        PooledStatistics pooled = SimulatedStatistics.Compute(Plan, clients);
        Assert.Equal((71, 70), (pooled.Rows, pooled.Numbers["x"].Count));
        Assert.Equal(centre, pooled.Numbers["x"].Mean, 1e-14 * (Math.Abs(centre) + spread));
        Assert.Equal(2 * spread, pooled.Numbers["x"].Deviation, 1e-4 * spread);
    }

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    public void Stored_sums_of_a_device_that_ignored_bounds_give_no_histogram_or_one_without_it(int firstQuery)
    {
        LocalColumns current = Columns([.. Enumerable.Repeat(-2.5, 30), 1234.5], new string?[31]), earlier = Columns([7], [null]);
        var survey = new StatisticsSurvey(Plan with { Histograms = ["x"] }, null);
        for (int number = 0; survey.Query is { } query; number++)
        {
            var sum = new long[query.Length];
            query.AddTo(sum, current);
            string withoutBounds = Encoding.UTF8.GetString(query.ToJson()).Replace("below", "unknown", StringComparison.Ordinal);
            if (number >= firstQuery) StatisticsQuery.Parse(Encoding.UTF8.GetBytes(withoutBounds)).AddTo(sum, earlier);
            survey.Apply(sum, devices: 2);
        }

        // The frequent value is found exactly, and the lone one to an eighth of a power of two.
        HistogramBucket[]? expected = firstQuery == 0 ? null : [new(-2.5f, -2.5f, 30), new(1152, MathF.BitDecrement(1280), 1)];
        Assert.Equal(expected, survey.Result.Numbers["x"].Histogram);
    }

    [Fact]
    public void The_vocabulary_has_exactly_the_known_categories_and_those_frequent_in_the_pool()
    {
        // No client has any of the 300 categories more than four times.
        string[] frequent = [.. Enumerable.Range(0, 299).Select(static number => $"Zürich {number}"), new string('y', 100)];
        LocalColumns[] clients =
        [
            .. ((int[])[4, 3, 3]).Select((copies, client) => Columns(
            [
                .. frequent.SelectMany(category => Enumerable.Repeat(category, copies)), "nine", "nine", "nine", null, "",
                .. Enumerable.Range(0, 2000).Select(row => $"patient {client}-{row}"),
            ])),
        ];
        Assert.Equal(frequent.Append("Bern").Order(StringComparer.Ordinal), SimulatedStatistics.Compute(Plan, clients).Categories["city"]);
    }

    [Fact]
    public void Devices_are_not_asked_for_a_rare_category_or_the_mean_of_a_few_values()
    {
        string?[] cities = [.. Enumerable.Repeat("Oslo", 10), "Hammerfest"];
        LocalColumns client = Columns([123.456, .. Enumerable.Repeat(double.NaN, 10)], cities);
        var survey = new StatisticsSurvey(Plan, noise: null);
        var spelled = new List<long>();
        while (survey.Query is { } query)
        {
            Assert.Empty(query.Sums.OfType<ExactMoments>());
            long[] answer = AnswerOf(query, client);
            if (query.Sums is [SpellingVotes]) spelled.AddRange(answer.Where(static votes => votes != 0));
            survey.Apply(answer, devices: 1);
        }

        // Ten votes for each of the eight hexadecimal digits of "Oslo" and for its end, and no others.
        Assert.Equal(Enumerable.Repeat(10L, 9), spelled);
        Assert.Equal(new NumberStatistics(1, 10, 10), survey.Result.Numbers["x"]);
    }

    [Theory]
    [InlineData(PrivacyScope.Samples)]
    [InlineData(PrivacyScope.Clients)]
    [InlineData(PrivacyScope.Updates)]
    public void No_protected_unit_moves_an_answer_by_more_than_the_sensitivity(PrivacyScope scope)
    {
        var noise = new StatisticsNoise(scope, 0.05, IsSecure: false);
        var survey = new StatisticsSurvey(Plan, noise);
        LocalColumns extreme = Columns([.. Enumerable.Repeat(1e30, 500)], [.. Enumerable.Repeat("Oslo", 500)]);
        int queries = 0;
        for (; survey.Query is { } query; queries++)
        {
            long[] answer = AnswerOf(query, extreme);
            double norm = Math.Sqrt(answer.Sum(static number => (double)number * number)) / (scope == PrivacyScope.Samples ? 500 : 1);
            Assert.InRange(norm / noise.Scale, 0.99, 1);
            survey.Apply(answer, devices: 1);
        }

        Assert.Equal(StatisticsNoise.Queries, queries);
    }

    [Theory]
    [InlineData(PrivacyScope.Samples, false, 3)]
    [InlineData(PrivacyScope.Updates, false, 6)]
    [InlineData(PrivacyScope.Clients, false, 3)]
    [InlineData(PrivacyScope.Clients, true, 1.5)]
    public void The_noise_has_the_stated_deviation(PrivacyScope scope, bool isSecure, double expected)
    {
        // Six members of a secure sum each add a variance of 1.5 × 3² / 6.
        var noise = new StatisticsNoise(scope, 3, isSecure);
        var answer = new long[20_000];
        noise.AddOnDevice(answer, members: 6);
        noise.AddOnCoordinator(answer);
        Assert.Equal(expected, Math.Sqrt(answer.Average(static number => (double)number * number)) / noise.Scale, 0.05 * expected);
    }

    [Fact]
    public void Private_statistics_approach_the_truth_and_find_only_frequent_categories()
    {
        LocalColumns client = Columns(
            [.. Enumerable.Range(0, 4000).Select(static row => row % 2 == 0 ? 0.0 : 10)],
            [.. Enumerable.Range(0, 4000).Select(static row => row < 5 ? "Hammerfest" : row < 1000 ? "Oslo" : "Bern")]);
        var privacy = new SamplePrivacy(1, 1e-5, new Random(1).NextBytes) { StatisticsNoiseMultiplier = 5 };
        PooledStatistics pooled = SimulatedStatistics.Compute(Plan, [client, client, client], privacy);
        Assert.Equal((null, null), (pooled.Rows, pooled.Numbers["x"].Count));
        Assert.Equal(5, pooled.Numbers["x"].Mean, 0.2);
        Assert.Equal(5, pooled.Numbers["x"].Deviation, 0.2);
        Assert.Equal(["Bern", "Oslo"], pooled.Categories["city"]);
    }

    [Fact]
    public void Epsilon_includes_the_statistics_once_also_after_a_resume_and_in_an_audit()
    {
        var truth = new RenyiAccountant();
        truth.Spend(new SampledGaussian(1, 5), 2);
        truth.Spend(new SampledGaussian(0.5, 2), 2);
        ClientPrivacy first = Create(), resumed = Create();
        first.Draw(10, 0.5);
        resumed.Resume([first.Round!], 0.5, 10);
        resumed.Draw(10, 0.5);
        Assert.Equal(truth.CostAt(1e-5).Epsilon, resumed.Round!.Epsilon, 1e-12);
        Assert.Equal(resumed.Round.Epsilon, RoundPrivacy.Recompute([first.Round!, resumed.Round])[1].Epsilon, 1e-12);

        static ClientPrivacy Create() => new(2, 1e-5) { StatisticsNoiseMultiplier = 5 };
    }

    [Theory]
    [InlineData("""{"kind":"moments","column":"x"}""", true)]
    [InlineData("""{"kind":"count","column":null}""", true)]
    [InlineData("""{"kind":"bounded-moments","column":"x","minimum":1,"maximum":1}""", true)]
    [InlineData("""{"kind":"spelling","column":"city","known":[],"depth":0,"prefixes":[0]}""", false)]
    [InlineData("""{"kind":"rows","column":"x"}""", false)]
    [InlineData("null", false)]
    public void A_device_refuses_a_query_that_its_protection_would_not_cover(string sum, bool hasNoise)
    {
        string noise = hasNoise ? """{"scope":"samples","multiplier":5,"is_secure":false}""" : "null";
        byte[] query = Encoding.UTF8.GetBytes($$"""{"sums":[{{sum}}],"noise":{{noise}}}""");
        Assert.Throws<FederatedException>(() => StatisticsQuery.Parse(query));
    }

    internal static LocalColumns Columns(double[] numbers, string?[] cities)
    {
        var columns = new LocalColumns(numbers.Length);
        columns.AddNumbers("x", numbers);
        columns.AddCategories("city", cities);
        return columns;
    }

    private static LocalColumns Columns(string?[] cities) => Columns(new double[cities.Length], cities);

    private static long[] AnswerOf(StatisticsQuery query, LocalColumns client)
    {
        var answer = new long[query.Length];
        StatisticsQuery.Parse(query.ToJson()).AddTo(answer, client);
        return answer;
    }
}
