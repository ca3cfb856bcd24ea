using System.Security.Cryptography;
using Skein.Federated.Devices.Privacy.SecureAggregation;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Federated.Tests.Privacy;

/// <summary>A secure sum of clients in this process, some of which drop out, step by step.</summary>
internal sealed class SecureRound
{
    public SecureRound(int clients, int length, ThreatModel threatModel = ThreatModel.Active)
    {
        ClientIdentity[] identities =
            [.. Enumerable.Range(0, clients).Select(static _ => new ClientIdentity(RandomNumberGenerator.GetBytes(32)))];
        Plan = new SecureSumPlan(
            Guid.NewGuid(), length, identities.Index().ToDictionary(static entry => entry.Index, static entry => entry.Item.PublicKey))
        {
            ThreatModel = threatModel,
        };
        Server = new SecureSumServer(Plan);
        Clients = [.. identities.Select((identity, client) => new SecureSumClient(Plan, client, identity))];
        var random = new Random(clients);
        Values = [.. Clients.Select(_ => Enumerable.Range(0, length).Select(_ => random.Next(-(1 << 21), 1 << 21)).ToArray())];
    }

    public SecureSumPlan Plan { get; }

    public SecureSumServer Server { get; }

    public SecureSumClient[] Clients { get; }

    /// <summary>What each client has.</summary>
    public int[][] Values { get; }

    /// <summary>Those from the given one on take part; the others have dropped out.</summary>
    public void Advertise(int from = 0)
    {
        foreach (SecureSumClient client in Clients[from..]) Assert.True(Server.Accept(client.Advertise()));
    }

    public void Share(int from = 0)
    {
        IReadOnlyCollection<AdvertisedKeys> keys = Server.EndAdvertising();
        SealedShares[] shares = [.. Clients[from..].AsParallel().Select(client => client.Share(keys))];
        foreach (SealedShares message in shares) Assert.True(Server.Accept(message));
    }

    public void Mask(int from = 0)
    {
        IReadOnlyDictionary<int, IReadOnlyDictionary<int, byte[]>> shares = Server.EndSharing();
        MaskedVector[] vectors =
        [
            .. Enumerable.Range(from, Clients.Length - from).AsParallel()
                .Select(client => Clients[client].Mask(shares[client], Values[client])),
        ];
        foreach (MaskedVector vector in vectors) Assert.True(Server.Accept(vector));
    }

    public void Confirm(int from = 0)
    {
        IReadOnlyCollection<int> arrived = Server.EndMasking();
        foreach (SecureSumClient client in Clients[from..]) Assert.True(Server.Accept(client.Confirm(arrived)));
    }

    public void Reveal(int from = 0)
    {
        IReadOnlyCollection<Confirmation> confirmations = Server.EndConfirming();
        RevealedShares[] shares = [.. Clients[from..].AsParallel().Select(client => client.Reveal(confirmations))];
        foreach (RevealedShares message in shares) Assert.True(Server.Accept(message));
    }

    /// <summary>The plain sum of the values from that client on.</summary>
    public int[] SumFrom(int client) =>
        [.. Enumerable.Range(0, Values[0].Length).Select(i => Values[client..].Sum(values => values[i]))];
}
