namespace Skein.Federated.Devices.Privacy.SecureAggregation;

/// <summary>Numbers that look random and follow from a key (AES-256 in counter mode).</summary>
internal static class Mask
{
    private const int ValuesAtOnce = 4096;

    public static void Add(SecureSumPlan plan, byte[] key, Span<int> values) => Apply(plan, key, values, isAdded: true);

    public static void Subtract(SecureSumPlan plan, byte[] key, Span<int> values) => Apply(plan, key, values, isAdded: false);

    /// <summary>Adds what a client has in common with a neighbour: one of them adds it and the other subtracts it.</summary>
    public static void AddCommon(SecureSumPlan plan, byte[] key, int client, int neighbour, Span<int> values) =>
        Apply(plan, key, values, client < neighbour);

    private static void Apply(SecureSumPlan plan, byte[] key, Span<int> values, bool isAdded)
    {
        using var cipher = Aes.Create();
        cipher.Key = key;
        // A block is a counter and a zero.
        ulong[] counters = new ulong[ValuesAtOnce * sizeof(int) / sizeof(ulong)];
        int[] mask = new int[ValuesAtOnce];
        ulong block = 0;
        while (!values.IsEmpty)
        {
            for (int i = 0; i < counters.Length; i += 2) counters[i] = block++;
            // Each block is another one and the key is used once, so that this is the counter mode, which .NET has not by itself.
            cipher.EncryptEcb(MemoryMarshal.AsBytes(counters.AsSpan()), MemoryMarshal.AsBytes(mask.AsSpan()), PaddingMode.None);
            Span<int> part = values[..Math.Min(values.Length, ValuesAtOnce)];
            if (isAdded) plan.Add(part, mask.AsSpan(0, part.Length));
            else plan.Subtract(part, mask.AsSpan(0, part.Length));
            values = values[part.Length..];
        }
    }
}
