using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Skein.Federated.Devices.Privacy.SecureAggregation;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Privacy;

/// <summary>
/// A secure sum whose clients are all in this process. Each does what it would do on a device of its own, and those that drop out do so
/// after they have shared their secrets.
/// </summary>
internal sealed class LocalSecureSum
{
    private const int KeyBytes = 32;

    private readonly SecureSumServer server;
    private readonly Dictionary<int, SecureSumClient> clients;
    private readonly IReadOnlyDictionary<int, IReadOnlyDictionary<int, byte[]>> shares;
    private readonly Lock accepting = new();

    /// <summary>Lets the clients agree on their masks.</summary>
    /// <param name="members">Who takes part; 3 or more.</param>
    /// <param name="length">How many numbers of 64 bits each has.</param>
    /// <param name="threatModel">The kind of server to withstand.</param>
    public LocalSecureSum(IReadOnlyCollection<int> members, int length, ThreatModel threatModel)
    {
        Dictionary<int, ClientIdentity> identities = members.ToDictionary(
            static member => member, static _ => new ClientIdentity(RandomNumberGenerator.GetBytes(KeyBytes)));
        var plan = new SecureSumPlan(
            Guid.NewGuid(), 2 * length, identities.ToDictionary(static entry => entry.Key, static entry => entry.Value.PublicKey))
        {
            HasLongNumbers = true,
            ThreatModel = threatModel,
        };
        server = new SecureSumServer(plan);
        clients = identities.ToDictionary(static entry => entry.Key, entry => new SecureSumClient(plan, entry.Key, entry.Value));
        foreach (SecureSumClient client in clients.Values)
        {
            AdvertisedKeys keys = client.Advertise();
            BytesUp += keys.Bytes;
            server.Accept(keys);
        }

        IReadOnlyCollection<AdvertisedKeys> roster = server.EndAdvertising();
        BytesDown += clients.Count * roster.Sum(static keys => keys.Bytes);
        foreach (SealedShares message in clients.Values.AsParallel().Select(client => client.Share(roster)).ToArray())
        {
            BytesUp += message.Bytes;
            server.Accept(message);
        }

        shares = server.EndSharing();
    }

    /// <summary>The bytes that clients have sent.</summary>
    public long BytesUp { get; private set; }

    /// <summary>The bytes that they were sent.</summary>
    public long BytesDown { get; private set; }

    /// <summary>Takes a client's numbers into the sum. Thread-safe.</summary>
    public void Add(int client, ReadOnlySpan<long> numbers)
    {
        MaskedVector hidden = clients[client].Mask(shares[client], MemoryMarshal.Cast<long, int>(numbers));
        lock (accepting)
        {
            BytesDown += shares[client].Values.Sum(static share => (long)sizeof(int) + share.Length);
            BytesUp += hidden.Bytes;
            server.Accept(hidden);
        }
    }

    /// <summary>Returns the sum of those whose numbers have come.</summary>
    /// <exception cref="InvalidOperationException">They are too few.</exception>
    public long[] Sum()
    {
        IReadOnlyCollection<int> arrived = server.EndMasking();
        foreach (int client in arrived)
        {
            Confirmation signed = clients[client].Confirm(arrived);
            BytesUp += signed.Bytes;
            server.Accept(signed);
        }

        IReadOnlyCollection<Confirmation> confirmations = server.EndConfirming();
        BytesDown += arrived.Count * ((sizeof(int) * (long)arrived.Count) + confirmations.Sum(static signed => signed.Bytes));
        foreach (RevealedShares message in arrived.AsParallel().Select(client => clients[client].Reveal(confirmations)).ToArray())
        {
            BytesUp += message.Bytes;
            server.Accept(message);
        }

        return MemoryMarshal.Cast<int, long>(server.Sum()).ToArray();
    }
}
