using Skein.Federated.Devices.Statistics;

namespace Skein.Federated.Server.Grains;

/// <summary>The calls that the column statistics and the training have in common, since both run in rounds.</summary>
internal interface IRoundsGrain : IGrainWithIntegerKey
{
    /// <summary>Returns the progress, for the operator.</summary>
    Task<CoordinatorStatus> DescribeAsync();

    /// <summary>Notes that a waiting client has disconnected, unless it has checked in again.</summary>
    Task LeaveAsync(int client, Guid visit);

    /// <summary>Stops waiting for a client in one query, which it has answered or declined.</summary>
    Task LeaveQueryAsync(int client, int round);

    /// <summary>Stops waiting for a client that has withdrawn or was revoked.</summary>
    Task RemoveAsync(int client, bool isRevoked);

    /// <summary>Notes that the client is working on its round.</summary>
    Task AttendAsync(int client, Guid visit);

    /// <summary>Notes that a working client has disconnected.</summary>
    Task MissAsync(int client, Guid visit);

    /// <summary>Takes a client's message of the open round's secure sum, and waits briefly for the other clients' messages.</summary>
    /// <returns>A serialized <c>SumReply</c>.</returns>
    Task<byte[]> ExchangeAsync(int client, int round, int step, byte[] message);

    /// <summary>Returns the size in bytes of the answer that the round expects from this client; null if it expects none.</summary>
    Task<int?> ExpectedBytesAsync(int client, int round);

    /// <summary>Counts an answer that is stored already. Returns false if its round is over.</summary>
    Task<bool> AnswerAsync(int client, int round);
}

/// <summary>Computes the column statistics that precede the first round, one query at a time; or the one sum of a scoring run.</summary>
internal interface IStatisticsGrain : IRoundsGrain
{
    /// <summary>Waits briefly for the statistics, and returns null if they are not complete by then.</summary>
    Task<PooledStatistics?> ResultAsync(TimeSpan limit);

    /// <summary>Checks a client in, and waits briefly for a query that it has not answered or left.</summary>
    /// <returns>A serialized <c>StatisticsTask</c>; null if there is none.</returns>
    Task<byte[]?> NextAsync(int client, int left, Guid visit);

    /// <summary>Returns <see cref="StatisticsState.Answered"/>.</summary>
    Task<int[]> ListAnsweredAsync();

    /// <summary>Returns <see cref="StatisticsState.Traffic"/>.</summary>
    Task<QueryTraffic> CountTrafficAsync();
}

/// <summary>The stored progress of the column statistics. The sums themselves are separate values in the store.</summary>
internal sealed record StatisticsState
{
    /// <summary>The number of queries that were opened, including those that too few devices answered.</summary>
    public int Attempts { get; init; }

    /// <summary>The number of queries whose sum is stored.</summary>
    public int Completed { get; init; }

    /// <summary>The number of devices that the next query waits for; null before the first.</summary>
    public int? Expected { get; init; }

    /// <summary>The kind of devices that the first query found.</summary>
    public SurveyAudience Audience { get; init; }

    /// <summary>The bytes of all queries that have ended.</summary>
    public QueryTraffic Traffic { get; init; }

    /// <summary>In a run that only scores, the sites that its sum includes.</summary>
    public int[] Answered { get; init; } = [];

    /// <summary>The open query's members and secure sum. Its number is negative, and its model is the query's hash.</summary>
    public OpenRound? Open { get; init; }
}
