using System.Globalization;

namespace Skein.Collectives.Rendezvous;

/// <summary>
/// Leader election among the processes that wait for an elastic job's next generation. The lease's holder, the "decider", repeatedly reads
/// which processes have arrived (<see cref="Attendance"/>), so that the others need not. It renews the lease each time, and another process
/// takes over when the renewals stop. Two simultaneous holders cost only extra store requests, because the generation's ranks are written
/// by compare-and-set.
/// </summary>
/// <param name="store">The job's rendezvous store.</param>
/// <param name="name">The generation's name, which prefixes its keys.</param>
/// <param name="process">This process's number.</param>
/// <param name="arrivalNumber">The generation's arrival count after this process entered; null if this process is not counted.</param>
internal sealed class DeciderLease(Store store, string name, int process, long? arrivalNumber)
{
    // Expiry counts polls instead of seconds, because a slow store delays the holder and the other processes alike.
    private const int PollsToExpire = 2;
    private const string TrainingSuffix = " training";

    private readonly string key = $"{name}/decider";

    // The arrival count and the lease, as this process last saw them in the store.
    private string? arrivals = arrivalNumber?.ToString(CultureInfo.InvariantCulture);
    private string? lease;
    private int unchangedPolls;
    private long renewals;

    /// <summary>Whether this process is the decider, as far as it knows.</summary>
    public bool IsHeld { get; private set; }

    /// <summary>The decider's latest <see cref="Attendance.IsTraining"/>.</summary>
    public bool IsTraining => lease?.EndsWith(TrainingSuffix, StringComparison.Ordinal) == true;

    /// <summary>Acquires or renews the lease, unless another process has changed it since this process read it.</summary>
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
        string? newLease = texts[0], newArrivals = texts[1];
        unchangedPolls = newLease == lease ? unchangedPolls + 1 : 0;
        bool areArriving = newArrivals != arrivals;
        lease = newLease;
        arrivals = newArrivals;

        // No decider is needed while the expected processes keep arriving, because the last arrivals read the attendance themselves.
        bool isVacant = lease is null ? !areArriving : unchangedPolls >= PollsToExpire;
        if (isVacant) await ClaimAsync(IsTraining, cancellationToken).ConfigureAwait(false);
    }
}
