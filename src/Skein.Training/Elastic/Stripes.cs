using Skein.Core.Erasure;

namespace Skein.Training.Elastic;

/// <summary>
/// Erasure-codes the ranks' buffers across their memory, so that the buffers of lost ranks can be rebuilt, as in RAID 5 (Patterson et al.
/// 1988, section 11).
/// </summary>
/// <remarks>
/// Each rank's buffer is split into B = <see cref="Blocks"/> blocks. The stripe that starts at rank s has B data members, block b of rank s
/// + b, and then <see cref="Losses"/> Reed-Solomon parity members, on the ranks that follow. Ranks wrap around. Any B members determine the
/// others.
/// One stripe starts at each rank, so all ranks send and store equally much. With B = 1, parity is a plain copy. For example, with 3 ranks,
/// B = 2 and one loss, the stripe that starts at rank 0 has block 0 of rank 0, block 1 of rank 1, and their parity on rank 2.
/// </remarks>
internal sealed unsafe class Stripes
{
    // Small enough that a received piece is still in the processor's cache when it is added to the parity.
    private const int PieceBytes = 1 << 20;

    // A rank connects to every other member of its stripes, and wider stripes would save little memory.
    private const int MaxBlocks = 16;

    // The limit of a Reed-Solomon code over bytes.
    private const int MaxMembers = 256;

    private readonly int ranks;
    private readonly ReedSolomon code;
    private readonly byte[] scratch = GC.AllocateUninitializedArray<byte>(PieceBytes, pinned: true);

    public Stripes(int ranks, Redundancy redundancy)
    {
        this.ranks = ranks;
        Losses = Math.Min(redundancy.Losses, ranks - 1);
        if (Losses >= MaxMembers)
        {
            throw new NotSupportedException($"the redundancy is {redundancy}: choose at most {MaxMembers - 1} simultaneous failures");
        }

        Blocks = redundancy.UseParity ? Math.Min(MaxBlocks, Math.Min(ranks, MaxMembers) - Losses) : 1;
        code = new ReedSolomon(Blocks, Losses);
    }

    /// <summary>The number of blocks that a rank's buffer is split into.</summary>
    public int Blocks { get; }

    /// <summary>The number of ranks that may be lost, which is also the number of parity blocks that each rank stores.</summary>
    public int Losses { get; }

    /// <summary>
    /// Sends this rank's blocks to the ranks that store their parity, and computes this rank's parity blocks. Collective.
    /// </summary>
    /// <param name="group">The process group.</param>
    /// <param name="localBlocks">This rank's blocks.</param>
    /// <param name="parity">The memory that receives this rank's parity blocks.</param>
    /// <param name="blockBytes">The length of a block, the same on all ranks.</param>
    public void ExchangeParity(ProcessGroup group, nint localBlocks, nint parity, long blockBytes)
    {
        int[] data = [.. Enumerable.Range(0, Blocks)];
        for (int parityIndex = 0; parityIndex < Losses; parityIndex++)
        {
            byte[] factors = code.Factors(Blocks + parityIndex, data);
            for (int block = 0; block < Blocks; block++)
            {
                // The number of ranks from the holder of this data block to the holder of this parity block, within one stripe.
                int distance = Blocks - block + parityIndex;
                int to = (group.Rank + distance) % ranks;
                int from = (group.Rank + ranks - distance) % ranks;
                foreach ((long start, int length) in ListPieces(blockBytes))
                {
                    using var piece = new SharedBuffer<byte>(localBlocks + (nint)((block * blockBytes) + start), length, null);
                    CollectiveHandle sent = group.SendAsync<byte>(piece.Memory, to);
                    Span<byte> sum = AsSpan(parity + (nint)((parityIndex * blockBytes) + start), length);
                    // The factor of a stripe's first block is 1, so that block is received straight into the sum.
                    Span<byte> arrived = block == 0 ? sum : scratch.AsSpan(0, length);
                    group.Recv(arrived, from);
                    if (block > 0) ReedSolomon.Add(sum, arrived, factors[block]);
                    sent.Wait();
                }
            }
        }
    }

    /// <summary>Rebuilds a lost rank's blocks on one survivor, the builder. Collective over the survivors.</summary>
    /// <param name="group">The new process group.</param>
    /// <param name="newRanks">Each former rank's number in <paramref name="group"/>; -1 if it is lost.</param>
    /// <param name="lost">The former number of the lost rank.</param>
    /// <param name="localBlocks">This rank's blocks, as they were when the parity was computed.</param>
    /// <param name="parity">This rank's parity blocks.</param>
    /// <param name="blockBytes">The length of a block.</param>
    /// <param name="rebuilt">
    /// The memory that receives the blocks, on the rank that <see cref="BuilderOf"/> names; unused on the others.
    /// </param>
    public void Rebuild(ProcessGroup group, int[] newRanks, int lost, nint localBlocks, nint parity, long blockBytes, nint rebuilt)
    {
        int builder = BuilderOf(lost, newRanks);
        bool isBuilder = newRanks[builder] == group.Rank;
        for (int block = 0; block < Blocks; block++)
        {
            // The lost block is a linear combination of any B surviving members of its stripe. The builder's member needs no message, so it
            // comes first.
            int first = (lost - block + ranks) % ranks;
            int[] sources =
            [
                .. Enumerable.Range(0, Blocks + Losses).Where(member => newRanks[(first + member) % ranks] >= 0)
                    .OrderBy(member => (first + member) % ranks != builder).Take(Blocks),
            ];
            foreach ((int member, byte factor) in sources.Zip(code.Factors(block, sources)))
            {
                int holder = newRanks[(first + member) % ranks];
                bool isHolder = holder == group.Rank;
                if (!isHolder && !isBuilder) continue;
                nint localMember =
                    member < Blocks ? localBlocks + (nint)(member * blockBytes) : parity + (nint)((member - Blocks) * blockBytes);
                foreach ((long start, int length) in ListPieces(blockBytes))
                {
                    Span<byte> piece = isHolder ? AsSpan(localMember + (nint)start, length) : scratch.AsSpan(0, length);
                    if (!isBuilder) group.Send<byte>(piece, newRanks[builder]);
                    else if (!isHolder) group.Recv(piece, holder);
                    if (isBuilder) ReedSolomon.Add(AsSpan(rebuilt + (nint)((block * blockBytes) + start), length), piece, factor);
                }
            }
        }
    }

    /// <summary>Returns whether the parity covers the number of lost ranks.</summary>
    public bool CanRebuild(int[] newRanks) => newRanks.Count(static newRank => newRank < 0) <= Losses;

    /// <summary>
    /// Returns the former number of the rank that rebuilds a lost one: the next survivor, which has a full copy if B = 1.
    /// </summary>
    public int BuilderOf(int lost, int[] newRanks) =>
        Enumerable.Range(1, ranks).Select(distance => (lost + distance) % ranks).First(rank => newRanks[rank] >= 0);

    private static Span<byte> AsSpan(nint address, int length) => new((void*)address, length);

    private static IEnumerable<(long Start, int Length)> ListPieces(long bytes)
    {
        for (long start = 0; start < bytes; start += PieceBytes) yield return (start, (int)Math.Min(PieceBytes, bytes - start));
    }
}
