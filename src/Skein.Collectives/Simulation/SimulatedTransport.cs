namespace Skein.Collectives.Simulation;

/// <summary>Streams over a <see cref="SimulatedNetwork"/>. They carry the headers; payloads only take their time.</summary>
internal sealed class SimulatedTransport(SimulatedNetwork network, int rank, int worldSize) : Transport(rank, worldSize)
{
    public override string Name => "simulated";

    // Four times the usual: as many fewer turns.
    public override int PieceBytes => 1024 * 1024;

    public override bool CarriesPayloads => false;

    public override int TrySend(int peer, ReadOnlySpan<byte> header, ReadOnlySpan<byte> payload)
    {
        network.Send(Rank, peer, header, payload.Length);
        return header.Length + payload.Length;
    }

    public override int TryReceive(int peer, Span<byte> header, Span<byte> payload) =>
        network.Receive(Rank, peer, header, payload.Length);

    public override void Wait(ReadOnlySpan<int> sendPeers, ReadOnlySpan<int> receivePeers, int milliseconds) =>
        network.Wait(Rank, receivePeers);

    public override void Dispose() { }

    /// <summary>Waits without looking at a real clock.</summary>
    internal sealed class Patiently : Waiting
    {
        public override void Progressed() { }

        public override int Idle(int peer) => 1;
    }
}
