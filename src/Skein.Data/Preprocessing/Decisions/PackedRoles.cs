namespace Skein.Data.Preprocessing.Decisions;

/// <summary>The roles of all ranks' rows. A rank packs and unpacks only those of its own rows. Immutable.</summary>
/// <param name="Count">The number of rows.</param>
/// <param name="Roles">Two bits for each row, starting with the lowest bits of a byte.</param>
internal sealed record PackedRoles(long Count, byte[] Roles)
{
    /// <summary>The most roles that a decision stores. Every rank holds them, in at most 32 MiB.</summary>
    public const long MaxCount = 1 << 27;

    private const int RolesPerByte = 4, RoleBits = 2, RoleMask = 3;

    /// <summary>Joins the roles of the ranks' consecutive rows; returns null if they are more than the limit. Collective.</summary>
    public static PackedRoles? Gather(RowRole[] local, ReadingGroup ranks)
    {
        long[] starts = ranks.Starts(local.Length);
        if (starts[^1] > MaxCount) return null;

        // Neighbouring ranks may share a byte.
        int skipped = (int)(starts[ranks.Rank] % RolesPerByte);
        var packed = new byte[CountBytes(skipped + local.Length)];
        for (int row = 0; row < local.Length; row++)
        {
            (int at, int within) = Math.DivRem(skipped + row, RolesPerByte);
            packed[at] |= (byte)((int)local[row] << (within * RoleBits));
        }

        byte[][] parts = ranks.Gather(packed);
        var all = new byte[CountBytes(starts[^1])];
        foreach ((int rank, byte[] part) in parts.Index())
        {
            long first = starts[rank] / RolesPerByte;
            for (int at = 0; at < part.Length; at++) all[first + at] |= part[at];
        }

        return new(starts[^1], all);
    }

    /// <summary>Returns the roles of this rank's consecutive rows; null if the ranks have another number of rows. Collective.</summary>
    public RowRole[]? Read(int localRows, ReadingGroup ranks)
    {
        long[] starts = ranks.Starts(localRows);
        if (starts[^1] != Count || Roles.Length != CountBytes(Count)) return null;
        var local = new RowRole[localRows];
        for (int row = 0; row < local.Length; row++)
        {
            (long at, long within) = Math.DivRem(starts[ranks.Rank] + row, RolesPerByte);
            local[row] = (RowRole)((Roles[at] >> (int)(within * RoleBits)) & RoleMask);
        }

        return local;
    }

    private static long CountBytes(long rows) => (rows + RolesPerByte - 1) / RolesPerByte;
}
