namespace Skein.Federated.Devices.Privacy.SecureAggregation;

/// <summary>
/// The server side of one round of secure aggregation; see <see cref="SecureSumClient"/> for the privacy guarantee. In each protocol
/// phase, pass it the clients' messages in any order, then end the phase. It holds one vector in memory, however many arrive. Not
/// thread-safe.
/// </summary>
/// <remarks>
/// The Accept methods ignore a message that is late, repeated, or from a client that has dropped out, and return false. A malformed or
/// altered message throws an <see cref="InvalidDataException"/>, and its client counts as dropped out.
/// </remarks>
/// <param name="plan">The parameters of the round.</param>
internal sealed class SecureSumServer(SecureSumPlan plan)
{
    private enum Step
    {
        Advertising, Sharing, Masking, Confirming, Revealing, Done,
    }

    private readonly Dictionary<int, AdvertisedKeys> advertised = [];
    private readonly Dictionary<int, SealedShares> shared = [];
    private readonly SortedSet<int> survivors = [];
    private readonly Dictionary<int, Confirmation> confirmed = [];
    private readonly Dictionary<int, RevealedShares> revealed = [];
    private readonly int[] sum = new int[plan.Length];
    private Roster? roster;
    private Step step;

    /// <summary>Receives the public keys that a client advertises in the first phase of secure aggregation.</summary>
    public bool Accept(AdvertisedKeys keys)
    {
        if (step != Step.Advertising || advertised.ContainsKey(keys.Client)) return false;
        Roster.Check(plan, keys);
        return advertised.TryAdd(keys.Client, keys);
    }

    /// <summary>Returns the keys of all clients, for <see cref="SecureSumClient.Share"/>.</summary>
    /// <exception cref="InvalidOperationException">Too few clients advertised keys.</exception>
    public IReadOnlyCollection<AdvertisedKeys> EndAdvertising()
    {
        End(Step.Advertising);
        roster = new Roster(plan, advertised.Values);
        return advertised.Values;
    }

    /// <summary>Receives the encrypted secret shares that a client made for its neighbours, to forward to them.</summary>
    public bool Accept(SealedShares shares)
    {
        if (step != Step.Sharing || !advertised.ContainsKey(shares.Client) || shared.ContainsKey(shares.Client)) return false;
        int[] holders = roster!.HoldersOf(shares.Client);
        bool isWhole = shares.Shares.Count == holders.Length - 1
            && holders.All(holder => holder == shares.Client || shares.Shares.ContainsKey(holder))
            && shares.Shares.Values.All(static share => share.Length == SecureSumClient.SealedLength);
        return isWhole ? shared.TryAdd(shares.Client, shares) : throw Wrong(shares.Client, "shares do not match its neighbours");
    }

    /// <summary>
    /// Ends the sharing phase and returns the encrypted secret shares by recipient and then by sender, to pass to each client's
    /// <see cref="SecureSumClient.Mask"/>.
    /// </summary>
    /// <exception cref="InvalidOperationException">Too few clients are left.</exception>
    public IReadOnlyDictionary<int, IReadOnlyDictionary<int, byte[]>> EndSharing()
    {
        End(Step.Sharing);
        CheckQuorum(shared.Count);
        return shared.Keys.ToDictionary(static client => client, IReadOnlyDictionary<int, byte[]> (client) => roster!.HoldersOf(client)
            .Where(neighbour => neighbour != client && shared.ContainsKey(neighbour))
            .ToDictionary(static neighbour => neighbour, neighbour => shared[neighbour].Shares[client]));
    }

    /// <summary>Adds a client's masked vector to the sum.</summary>
    public bool Accept(MaskedVector vector)
    {
        if (step != Step.Masking || !shared.ContainsKey(vector.Client) || survivors.Contains(vector.Client)) return false;
        if (vector.Values.Length != sum.Length) throw Wrong(vector.Client, $"vector has {vector.Values.Length} values, not {sum.Length}");
        plan.Add(sum, vector.Values);
        return survivors.Add(vector.Client);
    }

    /// <summary>
    /// Ends the masking phase and returns the clients whose masked vectors arrived, to pass to <see cref="SecureSumClient.Confirm"/>.
    /// </summary>
    /// <exception cref="InvalidOperationException">Too few masked vectors arrived.</exception>
    public IReadOnlyCollection<int> EndMasking()
    {
        End(Step.Masking);
        CheckQuorum(survivors.Count);
        return survivors;
    }

    /// <summary>Receives a client's signature of the list of survivors (clients whose masked vectors arrived).</summary>
    public bool Accept(Confirmation confirmation)
    {
        if (step != Step.Confirming || !survivors.Contains(confirmation.Client) || confirmed.ContainsKey(confirmation.Client)) return false;
        return ClientIdentity.Verify(plan.Identities[confirmation.Client], roster!.Statement(survivors), confirmation.Signature)
            ? confirmed.TryAdd(confirmation.Client, confirmation)
            : throw Wrong(confirmation.Client, "signature is invalid");
    }

    /// <summary>Ends the confirmation phase and returns the clients' signatures, to pass to <see cref="SecureSumClient.Reveal"/>.</summary>
    /// <exception cref="InvalidOperationException">Too few clients signed.</exception>
    public IReadOnlyCollection<Confirmation> EndConfirming()
    {
        End(Step.Confirming);
        CheckQuorum(confirmed.Count);
        return confirmed.Values;
    }

    /// <summary>Receives the secret shares that a client reveals so that the server can unmask the sum.</summary>
    public bool Accept(RevealedShares shares)
    {
        if (step != Step.Revealing || !survivors.Contains(shares.Client) || revealed.ContainsKey(shares.Client)) return false;
        return shares.Shares.Values.All(static share => share.Length == KeyAgreement.KeyLength)
            ? revealed.TryAdd(shares.Client, shares)
            : throw Wrong(shares.Client, "revealed shares have the wrong length");
    }

    /// <summary>
    /// Removes the masks and returns the exact sum of the vectors that arrived. It wraps on overflow at the plan's integer width.
    /// </summary>
    /// <exception cref="InvalidOperationException">Too few clients are left to remove the masks.</exception>
    /// <exception cref="InvalidDataException">A client revealed a false share.</exception>
    public int[] Sum()
    {
        End(Step.Revealing);
        foreach (int client in shared.Keys)
        {
            byte[] secret = Recover(client);
            if (survivors.Contains(client))
            {
                if (!SHA256.HashData(secret).SequenceEqual(shared[client].SeedHash)) throw False(client);
                Mask.Subtract(plan, secret, sum);
                continue;
            }

            // The client's neighbours have masks in common with it that nothing cancels.
            if (!KeyAgreement.PublicKeyOf(secret).SequenceEqual(advertised[client].MaskKey)) throw False(client);
            foreach (int neighbour in roster!.HoldersOf(client).Where(survivors.Contains))
            {
                Mask.AddCommon(plan, KeyAgreement.Agree(secret, advertised[neighbour].MaskKey, roster.Hash), client, neighbour, sum);
            }
        }

        return sum;
    }

    private byte[] Recover(int client)
    {
        int[] holders = roster!.HoldersOf(client);
        (int Place, byte[] Share)[] shares =
        [
            .. holders.Index().Where(holder => revealed.TryGetValue(holder.Item, out RevealedShares? own) && own.Shares.ContainsKey(client))
                .Select(holder => (holder.Index, revealed[holder.Item].Shares[client])).Take(roster.Threshold),
        ];
        return shares.Length == roster.Threshold
            ? SecretShares.Join(shares, holders.Length)
            : throw new InvalidOperationException(
                $"{shares.Length} shares of client {client}'s mask were revealed, and {roster.Threshold} are needed: "
                + "start another round");
    }

    private void End(Step ended)
    {
        if (step != ended)
        {
            throw new InvalidOperationException(
                $"secure aggregation is at the step {step}, so the step {ended} cannot be ended: end each step once, in order");
        }

        step++;
    }

    private void CheckQuorum(int left)
    {
        if (left >= roster!.Quorum) return;
        throw new InvalidOperationException(
            $"{left} of {advertised.Count} clients are left, and {roster.Quorum} are needed: nothing is revealed; start another round");
    }

    private static InvalidDataException Wrong(int client, string what) => new($"client {client}'s {what}: it counts as dropped out");

    private static InvalidDataException False(int client) =>
        new($"the revealed shares of client {client}'s secret are inconsistent: a client sent a false share; start another round");
}
