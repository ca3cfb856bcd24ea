using System.Security.Cryptography;

namespace Skein.Collectives.Tests.Rendezvous;

/// <summary>The released wire format of encrypted connections, implemented without the product's code.</summary>
internal static class ReferenceRecords
{
    public static byte[] Encrypt(byte[] key, long number, byte[] content)
    {
        using var aes = new AesGcm(key, 16);
        byte[] header = BitConverter.GetBytes(content.Length), ciphertext = new byte[content.Length], tag = new byte[16];
        aes.Encrypt(Nonce(number), content, ciphertext, tag, header);
        return [.. header, .. ciphertext, .. tag];
    }

    /// <summary>Returns the content of all records of one direction.</summary>
    public static byte[] Decrypt(byte[] key, ReadOnlySpan<byte> wire)
    {
        using var aes = new AesGcm(key, 16);
        List<byte> all = [];
        for (long number = 0; !wire.IsEmpty; number++)
        {
            int length = BitConverter.ToInt32(wire);
            Assert.InRange(length, 1, 65_536);
            byte[] content = new byte[length];
            aes.Decrypt(Nonce(number), wire.Slice(4, length), wire.Slice(4 + length, 16), content, wire[..4]);
            all.AddRange(content);
            wire = wire[(length + 20)..];
        }

        return [.. all];
    }

    private static byte[] Nonce(long number) => [.. BitConverter.GetBytes(number), 0, 0, 0, 0];
}
