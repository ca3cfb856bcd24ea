using Skein.Collectives;
using Skein.Collectives.Erasure;

namespace Skein.Training.Elastic;

/// <summary>
/// Parity of ranks' memory in other ranks' memory. Each rank's is cut into blocks, and every stripe has one block from each of some ranks
/// that follow one another, and parity on the next ones. There are as many stripes as ranks, each beginning at another, so that all give
/// and keep as much (as in RAID 5: Patterson et al. 1988, section 11). With one block a stripe, parity is a copy.
/// </summary>
internal sealed unsafe class Stripes
{
    // Still in the cache when it is added to the parity.
    private const int PieceBytes = 1 << 20;

    // A rank connects to every other member of its stripes, and wider ones would save little memory.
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

    /// <summary>The number of blocks that a rank's memory is cut into.</summary>
    public int Blocks { get; }

    /// <summary>The number of ranks that may be lost: the blocks of parity that each rank keeps.</summary>
    public int Losses { get; }

    /// <summary>Computes the parity of what all ranks have. Collective, by messages.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="localBlocks">This rank's blocks.</param>
    /// <param name="parity">Becomes the parity that this rank keeps.</param>
    /// <param name="blockBytes">The length of a block, the same on all ranks.</param>
    public void ExchangeParity(ProcessGroup group, nint localBlocks, nint parity, long blockBytes)
    {
        int[] data = [.. Enumerable.Range(0, Blocks)];
        for (int parityIndex = 0; parityIndex < Losses; parityIndex++)
        {
            byte[] factors = code.Factors(Blocks + parityIndex, data);
            for (int block = 0; block < Blocks; block++)
            {
                int distance = Blocks - block + parityIndex;
                int to = (group.Rank + distance) % ranks, from = (group.Rank + ranks - distance) % ranks;
                foreach ((long start, int length) in ListPieces(blockBytes))
                {
                    using var piece = new SharedBuffer<byte>(localBlocks + (nint)((block * blockBytes) + start), length, null);
                    CollectiveHandle sent = group.SendAsync<byte>(piece.Memory, to);
                    Span<byte> sum = AsSpan(parity + (nint)((parityIndex * blockBytes) + start), length);
                    // The factor of a stripe's first block is 1, so that the sum can begin in its place.
                    Span<byte> arrived = block == 0 ? sum : scratch.AsSpan(0, length);
                    group.Recv(arrived, from);
                    if (block > 0) ReedSolomon.Add(sum, arrived, factors[block]);
                    sent.Wait();
                }
            }
        }
    }

    /// <summary>Makes a lost rank's blocks anew at the next one that is left. Collective over those that are left, by messages.</summary>
    /// <param name="group">The ranks of today.</param>
    /// <param name="newRanks">Where in <paramref name="group"/> the former ranks are, in order of rank; -1 if lost.</param>
    /// <param name="lost">The former rank.</param>
    /// <param name="localBlocks">This rank's blocks, as they were when the parity was computed.</param>
    /// <param name="parity">The parity that this rank keeps.</param>
    /// <param name="blockBytes">The length of a block.</param>
    /// <param name="rebuilt">Becomes the blocks, on the rank that <see cref="BuilderOf"/> names; unused on the others.</param>
    public void Rebuild(ProcessGroup group, int[] newRanks, int lost, nint localBlocks, nint parity, long blockBytes, nint rebuilt)
    {
        int builder = BuilderOf(lost, newRanks);
        bool isBuilder = newRanks[builder] == group.Rank;
        for (int block = 0; block < Blocks; block++)
        {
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
                foreach ((long start, int length) in ListPieces(blockBytes))
                {
                    Span<byte> piece = !isHolder ? scratch.AsSpan(0, length)
                        : member < Blocks ? AsSpan(localBlocks + (nint)((member * blockBytes) + start), length)
                        : AsSpan(parity + (nint)(((member - Blocks) * blockBytes) + start), length);
                    if (!isBuilder) group.Send<byte>(piece, newRanks[builder]);
                    else if (!isHolder) group.Recv(piece, holder);
                    if (isBuilder) ReedSolomon.Add(AsSpan(rebuilt + (nint)((block * blockBytes) + start), length), piece, factor);
                }
            }
        }
    }

    /// <summary>Tells whether no more are lost than there is parity for.</summary>
    public bool CanRebuild(int[] newRanks) => newRanks.Count(static holder => holder < 0) <= Losses;

    /// <summary>
    /// The former rank that makes a lost one's blocks anew: the next that is left, which has a copy where there are copies.
    /// </summary>
    public int BuilderOf(int lost, int[] newRanks) =>
        Enumerable.Range(1, ranks).Select(distance => (lost + distance) % ranks).First(rank => newRanks[rank] >= 0);

    private static Span<byte> AsSpan(nint address, int length) => new((void*)address, length);

    private static IEnumerable<(long Start, int Length)> ListPieces(long bytes)
    {
        for (long start = 0; start < bytes; start += PieceBytes) yield return (start, (int)Math.Min(PieceBytes, bytes - start));
    }
}
