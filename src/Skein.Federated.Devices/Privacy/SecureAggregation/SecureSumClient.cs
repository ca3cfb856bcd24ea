using System.Buffers.Binary;
using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Devices.Privacy.SecureAggregation;

/// <summary>
/// The client side of one secure sum: the server learns the sum of the clients' vectors and nothing else about them (Bonawitz et al. 2017,
/// "Practical secure aggregation for privacy-preserving machine learning"). Call each method once, in the order declared; the caller
/// transports the messages. After one refusal the client answers nothing more. Not thread-safe.
/// </summary>
/// <remarks>
/// <see cref="SecureSumPlan.ThreatModel"/> states the adversary. The guarantee requires authentic public keys: see
/// <see cref="SecureSumPlan"/>. The sum itself may reveal something about a client, which noise limits
/// (<see cref="DiscreteGaussian"/>). A client can send wrong values, and a client or the server can make the round fail.
/// </remarks>
/// <param name="plan">The parameters of the round.</param>
/// <param name="client">This client's number in <see cref="SecureSumPlan.Identities"/>.</param>
/// <param name="identity">The signing key that matches this client's public key in the plan.</param>
internal sealed class SecureSumClient(SecureSumPlan plan, int client, ClientIdentity identity)
{
    private const int Refused = -1, NonceLength = 12, TagLength = 16, SecretsLength = 2 * KeyAgreement.KeyLength;

    /// <summary>The bytes of an encrypted share of the seed and one of the key.</summary>
    internal const int SealedLength = SecretsLength + TagLength;

    // The server may learn either the seed or the key for masks, never both: the first if the values arrived, the second if they did not.
    private readonly byte[] seed = KeyAgreement.NewKey(), maskKey = KeyAgreement.NewKey(), shareKey = KeyAgreement.NewKey();
    private readonly Dictionary<int, byte[]> held = [];
    private readonly Dictionary<int, byte[]> sealingKeys = [];
    private Roster? roster;
    private int[] survivors = [];
    private int answered;

    /// <summary>Bytes that all clients must agree on, such as the task they were given. Shares sealed with others do not open.</summary>
    internal byte[] Context { get; init; } = [];

    /// <summary>Starts secure aggregation: returns this client's signed public keys, to send to the server.</summary>
    public AdvertisedKeys Advertise()
    {
        Answer(0);
        var keys = new AdvertisedKeys(client, KeyAgreement.PublicKeyOf(maskKey), KeyAgreement.PublicKeyOf(shareKey), []);
        answered = 1;
        return keys with { Signature = identity.Sign(Roster.Statement(plan, keys)) };
    }

    /// <summary>
    /// Splits this client's mask seed and mask key into secret shares, and returns them encrypted, one for each neighbouring client.
    /// </summary>
    /// <param name="advertised">The keys of all clients in the round.</param>
    /// <exception cref="InvalidOperationException">Too few clients advertised keys.</exception>
    /// <exception cref="InvalidDataException">A signature is invalid, or the list lacks this client.</exception>
    public SealedShares Share(IReadOnlyCollection<AdvertisedKeys> advertised)
    {
        Answer(1);
        roster = new Roster(plan, advertised);
        if (!roster.Keys.TryGetValue(client, out AdvertisedKeys? own) || !own.MaskKey.SequenceEqual(KeyAgreement.PublicKeyOf(maskKey)))
        {
            throw new InvalidDataException($"the server's roster lacks the keys that client {client} advertised");
        }

        int[] holders = roster.HoldersOf(client);
        byte[][] shares = SecretShares.Split([.. seed, .. maskKey], holders.Length, roster.Threshold);
        var encrypted = new Dictionary<int, byte[]>();
        foreach ((int holder, byte[] share) in holders.Zip(shares))
        {
            if (holder == client) held[client] = share;
            else encrypted[holder] = Seal(holder, share);
        }

        answered = 2;
        return new SealedShares(client, SHA256.HashData(seed), encrypted);
    }

    /// <summary>Adds random masks to this client's vector, so that the server can recover only the sum over all clients.</summary>
    /// <param name="shares">The sealed shares addressed to this client, by sender.</param>
    /// <param name="values">A vector of the plan's length, with headroom for the sum.</param>
    /// <exception cref="InvalidOperationException">Too few neighbours are left.</exception>
    /// <exception cref="InvalidDataException">A share was altered, or is not from a neighbour.</exception>
    public MaskedVector Mask(IReadOnlyDictionary<int, byte[]> shares, ReadOnlySpan<int> values)
    {
        if (values.Length != plan.Length)
        {
            throw new ArgumentException($"the vector has {values.Length} values, but the plan requires {plan.Length}", nameof(values));
        }

        Answer(2);
        int[] holders = roster!.HoldersOf(client);
        foreach ((int neighbour, byte[] share) in shares)
        {
            if (neighbour == client || !holders.Contains(neighbour)) throw Changed(neighbour);
            held[neighbour] = Open(neighbour, share);
        }

        if (held.Count < roster.Threshold)
        {
            throw new InvalidOperationException(
                $"the server delivered the shares of {held.Count} of {holders.Length} clients, and {roster.Threshold} are needed");
        }

        int[] masked = values.ToArray();
        SecureAggregation.Mask.Add(plan, seed, masked);
        foreach (int neighbour in shares.Keys)
        {
            byte[] common = KeyAgreement.Agree(maskKey, roster.Keys[neighbour].MaskKey, roster.Hash);
            SecureAggregation.Mask.AddCommon(plan, common, client, neighbour, masked);
        }

        answered = 3;
        return new MaskedVector(client, masked);
    }

    /// <summary>Signs the list of survivors: the clients whose masked vectors arrived.</summary>
    /// <param name="arrived">The survivors, in ascending order.</param>
    /// <exception cref="InvalidOperationException">There are too few survivors, or this client is not one of them.</exception>
    /// <exception cref="InvalidDataException">The list is unsorted, or names a client that cannot have survived.</exception>
    public Confirmation Confirm(IReadOnlyCollection<int> arrived)
    {
        Answer(3);
        survivors = [.. arrived];
        if (!survivors.All(roster!.Keys.ContainsKey) || survivors.Zip(survivors.Skip(1)).Any(static pair => pair.First >= pair.Second))
        {
            throw new InvalidDataException("the server's list of survivors is unsorted or names a client outside the roster");
        }

        if (survivors.Length < roster.Quorum || !survivors.Contains(client))
        {
            throw new InvalidOperationException(
                survivors.Contains(client)
                    ? $"the server lists {survivors.Length} survivors, and {roster.Quorum} are needed"
                    : $"the server does not list client {client} as a survivor");
        }

        // Otherwise the server could split the survivors into groups that masked only among themselves, and learn each group's sum.
        if (plan.ThreatModel == ThreatModel.Active && !survivors.All(held.ContainsKey))
        {
            throw new InvalidDataException(
                $"secure aggregation aborted: the server lists a surviving client whose secret shares client {client} never received");
        }

        answered = 4;
        return new Confirmation(client, identity.Sign(roster.Statement(survivors)));
    }

    /// <summary>
    /// Returns the secret shares that the server needs to unmask the sum: a share of the mask seed of each client whose vector arrived,
    /// and of the mask key of each client that dropped out.
    /// </summary>
    /// <param name="confirmations">The clients' signatures of the list of survivors.</param>
    /// <exception cref="InvalidDataException">Too few clients signed the same list as this one: the server may have lied.</exception>
    public RevealedShares Reveal(IReadOnlyCollection<Confirmation> confirmations)
    {
        Answer(4);
        byte[] statement = roster!.Statement(survivors);
        int agreeing = confirmations.DistinctBy(static signed => signed.Client).Where(signed => survivors.Contains(signed.Client)
            && ClientIdentity.Verify(plan.Identities[signed.Client], statement, signed.Signature)).Take(roster.Quorum).Count();
        if (agreeing < roster.Quorum)
        {
            throw new InvalidDataException(
                $"{agreeing} clients signed the same list of survivors as client {client}, and {roster.Quorum} are needed: "
                + "the server sent inconsistent lists or lost the signatures");
        }

        answered = 5;
        return new RevealedShares(client, held.ToDictionary(
            static share => share.Key,
            share => survivors.Contains(share.Key) ? share.Value[..KeyAgreement.KeyLength] : share.Value[KeyAgreement.KeyLength..]));
    }

    /// <summary>Ensures that each message is answered once: two answers to the last one would reveal both secrets of a neighbour.</summary>
    private void Answer(int message)
    {
        if (answered != message)
        {
            throw new InvalidOperationException(answered == Refused
                ? $"client {client} refused an earlier message of this round: start another round"
                : $"client {client} has answered {answered} of the round's 5 messages and cannot answer message {message + 1}");
        }

        // Until the message has passed every check.
        answered = Refused;
    }

    private byte[] Seal(int receiver, byte[] share)
    {
        byte[] record = new byte[SealedLength];
        using var cipher = new AesGcm(KeyWith(receiver), TagLength);
        cipher.Encrypt(NonceOf(client), share, record.AsSpan(0, SecretsLength), record.AsSpan(SecretsLength), Context);
        return record;
    }

    private byte[] Open(int sender, byte[] record)
    {
        if (record.Length != SealedLength) throw Changed(sender);
        byte[] share = new byte[SecretsLength];
        using var cipher = new AesGcm(KeyWith(sender), TagLength);
        try
        {
            cipher.Decrypt(NonceOf(sender), record.AsSpan(0, SecretsLength), record.AsSpan(SecretsLength), share, Context);
        }
        catch (AuthenticationTagMismatchException)
        {
            throw Changed(sender);
        }

        return share;
    }

    private byte[] KeyWith(int neighbour) => sealingKeys.TryGetValue(neighbour, out byte[]? known)
        ? known
        : sealingKeys[neighbour] = KeyAgreement.Agree(shareKey, roster!.Keys[neighbour].ShareKey, roster.Hash);

    // Both write once with the key that they have in common.
    private static byte[] NonceOf(int sender)
    {
        byte[] nonce = new byte[NonceLength];
        BinaryPrimitives.WriteInt32LittleEndian(nonce, sender);
        return nonce;
    }

    private InvalidDataException Changed(int sender) =>
        new($"client {client} cannot decrypt the share of client {sender}: it was altered, or the two clients were given different tasks");
}
