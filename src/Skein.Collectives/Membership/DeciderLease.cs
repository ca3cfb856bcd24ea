namespace Skein.Collectives.Membership;

/// <summary>
/// Leader election among the processes that wait for an elastic job's next generation (a period with one fixed set of ranks). Reading which
/// processes have arrived (the <see cref="Attendance"/>) takes many store requests. So one process, the "decider", does it repeatedly for
/// all, until it can write the generation's ranks.
/// </summary>
/// <remarks>
/// The lease is one key in the store, with a value such as "3 17": the holder's process number, and its count of renewals. The decider
/// calls <see cref="ClaimAsync"/> after each reading, which changes the value. The other processes call <see cref="PollAsync"/>, and claim
/// the lease once the value stops changing. Two simultaneous holders cost only extra store requests, because the generation's ranks are
/// written by compare-and-set.
/// </remarks>
/// <param name="store">The job's rendezvous store.</param>
/// <param name="name">The generation's name, which prefixes its keys.</param>
/// <param name="process">This process's number.</param>
/// <param name="arrivalNumber">
/// The number of arrivals up to and including this process; null if it is a newcomer, which is not counted.
/// </param>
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

    /// <summary>
    /// Whether the decider has found that the previous generation still trains. It appends this to the lease, so that the other processes
    /// know to wait without a timeout.
    /// </summary>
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

        // The last few processes to arrive each read the attendance once, without the lease. So a first decider is needed only when the
        // arrivals stop.
        bool isVacant = lease is null ? !areArriving : unchangedPolls >= PollsToExpire;
        if (isVacant) await ClaimAsync(IsTraining, cancellationToken).ConfigureAwait(false);
    }
}
