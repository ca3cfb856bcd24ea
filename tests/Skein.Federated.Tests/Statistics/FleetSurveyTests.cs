using System.Text;
using Skein.Federated.Devices.Statistics;

namespace Skein.Federated.Tests.Statistics;

/// <summary>The size and the results of the column statistics of many small devices.</summary>
public sealed class FleetSurveyTests
{
    private static readonly StatisticsPlan Plan = new([new NumberPlan("x")], [new CategoryPlan("city", [])]) { Histograms = ["x"] };

    private static readonly string[] Cities = [.. Enumerable.Range(10, 49).Select(static city => $"Zürich {city}"), new('y', 100)];

    [Fact]
    public void A_fleet_finds_fifty_categories_and_small_integers_in_five_small_queries()
    {
        (PooledStatistics pooled, List<StatisticsQuery> queries, int sent) = Survey(SurveyAudience.Fleet, static row => row - 3);

        Assert.Equal(Cities, pooled.Categories["city"]);
        Assert.Equal(Enumerable.Range(-3, 12).Select(static x => new HistogramBucket(x, x, 100)), pooled.Numbers["x"].Histogram);
        Assert.Equal(5, queries.Count);
        Assert.InRange(sent, 1, 1000);
        Assert.InRange(queries.Sum(static query => query.ToJson().Length), 1, 4000);
        Assert.InRange(queries.Sum(static query => query.Length * sizeof(long)), 1, 350_000);
    }

    [Fact]
    public void A_fleet_still_resolves_a_narrow_column_far_from_zero()
    {
        (PooledStatistics pooled, _, _) = Survey(SurveyAudience.Fleet, static row => 1e6 + row);

        Assert.Equal(Enumerable.Range(1_000_000, 12), pooled.Numbers["x"].Histogram!.Select(static bucket => (int)bucket.First));
    }

    [Fact]
    public void A_stored_survey_of_earlier_devices_keeps_its_kinds_and_sizes_of_sums()
    {
        (PooledStatistics pooled, List<StatisticsQuery> queries, _) = Survey(SurveyAudience.EarlierDevices, static row => row);

        Assert.Equal(Cities, pooled.Categories["city"]);
        Assert.All(queries, static query => Assert.InRange(query.Length * sizeof(long), 1, 990_000));
        Assert.All(queries, static query => Assert.DoesNotMatch("packed|bucket|short", Encoding.UTF8.GetString(query.ToJson())));
    }

    [Theory]
    [InlineData("", false)]
    [InlineData("0202", true)]
    [InlineData("0302", false)]
    [InlineData("02", false)]
    [InlineData("FFFFFFFF0F020202", false)]
    public void A_sparse_answer_must_end_at_its_last_integer(string content, bool isValid) =>
        Assert.Equal(isValid, AnswerFormat.IsValid(Convert.FromHexString(content), length: 3));

    private static (PooledStatistics, List<StatisticsQuery>, int) Survey(SurveyAudience audience, Func<int, double> value)
    {
        LocalColumns[] devices =
        [
            .. Enumerable.Range(0, 100).Select(device => SurveyTests.Columns(
                [.. Enumerable.Range(0, 12).Select(value)], [.. Enumerable.Repeat(Cities[device % 50], 11), $"home {device}"])),
        ];
        var survey = new StatisticsSurvey(Plan, noise: null) { Audience = audience };
        List<StatisticsQuery> queries = [];
        int sent = 0;
        while (survey.Query is { } query)
        {
            queries.Add(StatisticsQuery.Parse(query.ToJson()));
            var total = new long[query.Length];
            foreach (LocalColumns device in devices)
            {
                var answer = new long[query.Length];
                queries[^1].AddTo(answer, device);
                byte[] content = AnswerFormat.Encode(answer);
                AnswerFormat.AddTo(total, content);
                sent += content.Length;
            }

            survey.Apply(total, devices.Length);
        }

        return (survey.Result, queries, sent / devices.Length);
    }
}
