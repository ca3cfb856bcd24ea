using System.Runtime.CompilerServices;
using Skein.Data.Preprocessing;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Stands for the text of a user or an item. Among a billion texts, the chance that two have the same 96 bits is below one in 10¹¹.
/// </summary>
/// <param name="Hash">A hash that is the same in every process.</param>
/// <param name="Check">An independent one, with this process's random seed.</param>
internal readonly record struct Identifier(ulong Hash, int Check)
{
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static Identifier Of(ReadOnlySpan<char> text)
    {
        // FNV-1a.
        ulong hash = 0xCBF2_9CE4_8422_2325;
        foreach (char letter in text) hash = (hash ^ letter) * 0x0000_0100_0000_01B3;
        return new(ValidationSplit.Mix(hash), string.GetHashCode(text));
    }
}

/// <summary>
/// Numbers identifiers in the order in which they are added. A lookup reads one cache line. In a dictionary of strings it reads three, one
/// after the other, and that took longer than training.
/// </summary>
internal sealed class IdentifierIndex
{
    // Open addressing. A slot's number is one more than the identifier's, so that 0 marks a free slot.
    private Slot[] slots = new Slot[16];
    private int count;

    /// <summary>Returns the index of distinct texts.</summary>
    public static IdentifierIndex Of(IEnumerable<string> texts)
    {
        var index = new IdentifierIndex();
        foreach (string text in texts) index.Add(Identifier.Of(text));
        return index;
    }

    /// <summary>Returns an identifier's number, or -1.</summary>
    public int Find(Identifier identifier) => SlotOf(identifier).Number - 1;

    /// <summary>Returns an identifier's number. A new one gets the next.</summary>
    public int Add(Identifier identifier)
    {
        ref Slot slot = ref SlotOf(identifier);
        if (slot.Number > 0) return slot.Number - 1;
        slot = new(identifier.Hash, identifier.Check, ++count);
        if (count > slots.Length / 2)
        {
            Slot[] old = slots;
            slots = new Slot[2 * old.Length];
            foreach (Slot kept in old.Where(static one => one.Number > 0)) SlotOf(new(kept.Hash, kept.Check)) = kept;
        }

        return count - 1;
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private ref Slot SlotOf(Identifier identifier)
    {
        for (int at = identifier.Check; ; at++)
        {
            ref Slot slot = ref slots[at & (slots.Length - 1)];
            if (slot.Number == 0 || (slot.Hash == identifier.Hash && slot.Check == identifier.Check)) return ref slot;
        }
    }

    private readonly record struct Slot(ulong Hash, int Check, int Number);
}
