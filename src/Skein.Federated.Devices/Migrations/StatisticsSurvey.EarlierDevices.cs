namespace Skein.Federated.Devices.Statistics;

// A coordinator replays its stored sums, so a survey that devices of release 0.3.0 or earlier took part in keeps its queries.
// - Such devices sent each answer in one request, which limits the queries of SurveyAudience.EarlierDevices.
// - The oldest ones ignored ValueCount.Below, and so could not count histograms. The first query therefore has a count of the rows below a
//   bound, to which only they added. Every stored first sum has that place, so it stays.
internal sealed partial class StatisticsSurvey
{
    // Limit an answer to one request of 1 MB.
    private const int RequestLength = 120_000, PrefixesPerRequest = 32;

    private bool hasEarlierDevices;

    private static ValueCount RowsOfEarlierDevices => new(Column: null) { Below = 0 };

    private bool FitsRequests => Audience == SurveyAudience.EarlierDevices && HasFewCategories;
}
