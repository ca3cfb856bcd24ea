using System.Runtime.CompilerServices;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Numbers identifiers in the order in which they are added. A lookup reads one cache line. In a dictionary of strings it reads three, one
/// after the other, and that took longer than training.
/// </summary>
internal sealed class IdentifierIndex
{
    // A random multiplier keeps chosen names from crowding into a few slots.
    private readonly ulong multiplier = ((ulong)Random.Shared.NextInt64() << 1) | 1;

    // Open addressing. A slot's number is one more than the identifier's, so that 0 marks a free slot.
    private Slot[] slots = new Slot[16];

    public int Count { get; private set; }

    /// <summary>Returns the identifiers in the order of their numbers.</summary>
    public Identifier[] ToArray()
    {
        var all = new Identifier[Count];
        foreach (Slot slot in slots)
        {
            if (slot.Number > 0) all[slot.Number - 1] = new(slot.Hash, slot.Check);
        }

        return all;
    }

    /// <summary>Returns an identifier's number, or -1.</summary>
    public int Find(Identifier identifier) => SlotOf(identifier).Number - 1;

    /// <summary>Returns an identifier's number. A new one gets the next.</summary>
    public int Add(Identifier identifier)
    {
        ref Slot slot = ref SlotOf(identifier);
        if (slot.Number > 0) return slot.Number - 1;
        slot = new(identifier.Hash, identifier.Check, ++Count);
        if (Count > slots.Length / 2)
        {
            Slot[] old = slots;
            slots = new Slot[2 * old.Length];
            foreach (Slot kept in old.Where(static one => one.Number > 0)) SlotOf(new(kept.Hash, kept.Check)) = kept;
        }

        return Count - 1;
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private ref Slot SlotOf(Identifier identifier)
    {
        for (int at = (int)((identifier.Hash * multiplier) >> 32); ; at++)
        {
            ref Slot slot = ref slots[at & (slots.Length - 1)];
            if (slot.Number == 0 || (slot.Hash == identifier.Hash && slot.Check == identifier.Check)) return ref slot;
        }
    }

    private readonly record struct Slot(ulong Hash, int Check, int Number);
}
