using System.Globalization;

namespace Skein.Collectives.Rendezvous;

/// <summary>
/// Chooses the one waiting process that keeps taking a generation's <see cref="Attendance"/>. It renews the lease each time, and another
/// process takes over when the lease stands still. Two holders at once cost only requests, because the outcome is a compare-and-set.
/// </summary>
/// <param name="store">The job's.</param>
/// <param name="name">The generation's.</param>
/// <param name="process">This process's number.</param>
/// <param name="arrivalNumber">The generation's count of arrivals, with this process; null if it is not counted.</param>
internal sealed class DeciderLease(Store store, string name, int process, long? arrivalNumber)
{
    // Looks, and not seconds: a slow store delays the holder and the others alike.
    private const int PollsToExpire = 2;
    private const string TrainingSuffix = " training";

    private readonly string key = $"{name}/decider";
    private string? arrivals = arrivalNumber?.ToString(CultureInfo.InvariantCulture);
    private string? lease;
    private int unchangedPolls;
    private long renewals;

    /// <summary>Whether this process is the decider, as far as it knows.</summary>
    public bool IsHeld { get; private set; }

    /// <summary>The decider's latest <see cref="Attendance.IsTraining"/>.</summary>
    public bool IsTraining => lease?.EndsWith(TrainingSuffix, StringComparison.Ordinal) == true;

    /// <summary>Takes or renews the lease, unless it has changed since this process saw it.</summary>
    public async Task ClaimAsync(bool isTraining, CancellationToken cancellationToken)
    {
        string renewed = string.Create(CultureInfo.InvariantCulture, $"{process} {++renewals}{(isTraining ? TrainingSuffix : "")}");
        IsHeld = await store.TryReplaceAsync(key, lease, renewed, cancellationToken).ConfigureAwait(false);
        if (IsHeld) lease = renewed;
    }

    /// <summary>Reads the lease, and claims it if it is vacant.</summary>
    public async Task PollAsync(CancellationToken cancellationToken)
    {
        string?[] texts = await store.ReadAllAsync([key, Generation.ArrivalsKey(name)], cancellationToken).ConfigureAwait(false);
        unchangedPolls = texts[0] == lease ? unchangedPolls + 1 : 0;
        bool areArriving = texts[1] != arrivals;
        lease = texts[0];
        arrivals = texts[1];

        // No decider is needed while the expected processes keep arriving, because the last ones take attendance themselves.
        bool isVacant = lease is null ? !areArriving : unchangedPolls >= PollsToExpire;
        if (isVacant) await ClaimAsync(IsTraining, cancellationToken).ConfigureAwait(false);
    }
}
