using System.Buffers.Binary;
using System.Net.Sockets;
using System.Security.Cryptography;

namespace Skein.Collectives.Rendezvous;

/// <summary>The keys of one connection, one for each direction; both sides derive them from their handshake.</summary>
internal sealed record TrafficKeys(byte[] ToListener, byte[] ToClient);

/// <summary>
/// Carries a connection's bytes through AES-256-GCM: they are sealed into records and opened again, each under a number that counts up. So
/// nothing can be read, changed, left out, repeated or put elsewhere between the hosts.
/// </summary>
internal sealed class EncryptedChannel : PairedChannel
{
    private const int HeaderLength = sizeof(int);
    private const int TagLength = 16;
    private const int NonceLength = 12;
    private const int LongestRecord = 64 * 1024;

    private readonly AesGcm sender;
    private readonly AesGcm receiver;

    private EncryptedChannel(Socket network, byte[] sendKey, byte[] receiveKey)
        : base(network)
    {
        sender = new AesGcm(sendKey, TagLength);
        receiver = new AesGcm(receiveKey, TagLength);
    }

    /// <summary>Takes over a connection after its handshake.</summary>
    /// <param name="network">The connection, owned from now on.</param>
    /// <param name="sendKey">What this side seals with.</param>
    /// <param name="receiveKey">What the other side seals with.</param>
    /// <returns>What to use in its place; disposing it closes the connection.</returns>
    public static Socket Start(Socket network, byte[] sendKey, byte[] receiveKey) =>
        new EncryptedChannel(network, sendKey, receiveKey).Start("skein seal", "skein unseal");

    protected override void Send()
    {
        byte[] plain = GC.AllocateUninitializedArray<byte>(LongestRecord, pinned: true);
        byte[] record = GC.AllocateUninitializedArray<byte>(HeaderLength + LongestRecord + TagLength, pinned: true);
        for (long number = 0; ; number++)
        {
            Inner.Poll(Timeout.InfiniteTimeSpan, SelectMode.SelectRead);
            IsSending = true;
            int length = Inner.Receive(plain);
            if (length == 0) return;
            Seal(sender, number, plain.AsSpan(0, length), record);
            SendAll(Network, record.AsSpan(0, HeaderLength + length + TagLength));
            IsSending = false;
        }
    }

    protected override void Receive()
    {
        byte[] record = GC.AllocateUninitializedArray<byte>(HeaderLength + LongestRecord + TagLength, pinned: true);
        byte[] plain = GC.AllocateUninitializedArray<byte>(LongestRecord, pinned: true);
        for (long number = 0; ; number++)
        {
            if (!ReceiveAll(Network, record.AsSpan(0, HeaderLength))) return;
            int length = BinaryPrimitives.ReadInt32LittleEndian(record);
            if (length is <= 0 or > LongestRecord) throw new InvalidDataException($"a record of {length} bytes was announced");
            if (!ReceiveAll(Network, record.AsSpan(HeaderLength, length + TagLength))) return;
            Unseal(receiver, number, record, plain.AsSpan(0, length));
            SendAll(Inner, plain.AsSpan(0, length));
        }
    }

    protected override void Release()
    {
        sender.Dispose();
        receiver.Dispose();
    }

    // The length is not secret, but bound to its record.
    private static void Seal(AesGcm key, long number, ReadOnlySpan<byte> plain, Span<byte> record)
    {
        BinaryPrimitives.WriteInt32LittleEndian(record, plain.Length);
        Span<byte> nonce = stackalloc byte[NonceLength];
        nonce.Clear();
        BinaryPrimitives.WriteInt64LittleEndian(nonce, number);
        key.Encrypt(
            nonce, plain, record.Slice(HeaderLength, plain.Length), record.Slice(HeaderLength + plain.Length, TagLength),
            record[..HeaderLength]);
    }

    private static void Unseal(AesGcm key, long number, ReadOnlySpan<byte> record, Span<byte> plain)
    {
        Span<byte> nonce = stackalloc byte[NonceLength];
        nonce.Clear();
        BinaryPrimitives.WriteInt64LittleEndian(nonce, number);
        key.Decrypt(
            nonce, record.Slice(HeaderLength, plain.Length), record.Slice(HeaderLength + plain.Length, TagLength), plain,
            record[..HeaderLength]);
    }

    /// <returns>False when the connection has ended.</returns>
    private static bool ReceiveAll(Socket socket, Span<byte> bytes)
    {
        while (!bytes.IsEmpty)
        {
            int count = socket.Receive(bytes);
            if (count == 0) return false;
            bytes = bytes[count..];
        }

        return true;
    }
}
