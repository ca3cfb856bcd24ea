namespace Skein.Hosting.Observability;

/// <summary>Names the ranks or hosts of any number of flight recordings in a message.</summary>
internal static class RecordingLists
{
    public static string ListRanks(this IEnumerable<FlightRecording> ranks) => RankList.Format(ranks.Select(static rank => rank.Rank));

    public static string ListHosts(this IEnumerable<FlightRecording> ranks) =>
        RankList.Abridge(ranks.Select(static rank => rank.Host).Distinct());
}
