using System.Security.Cryptography;
using System.Text;

namespace Skein.Federated.Server.Grains;

/// <summary>Tokens that enrol one device each. A ticket is a random serial and its HMAC, so an unused one takes no storage.</summary>
internal static class EnrolmentTickets
{
    public const int MaxPerRequest = 100_000;

    private const int SerialDigits = 32;

    public static string Issue(byte[] key) => Sign(RandomNumberGenerator.GetHexString(SerialDigits, lowercase: true), key);

    public static bool IsGenuine(string ticket, byte[] key)
    {
        if (ticket.Length < SerialDigits) return false;
        string expected = Sign(ticket[..SerialDigits], key);
        return CryptographicOperations.FixedTimeEquals(Encoding.UTF8.GetBytes(expected), Encoding.UTF8.GetBytes(ticket));
    }

    private static string Sign(string serial, byte[] key) =>
        serial + Convert.ToHexStringLower(HMACSHA256.HashData(key, Encoding.UTF8.GetBytes(serial)));
}
