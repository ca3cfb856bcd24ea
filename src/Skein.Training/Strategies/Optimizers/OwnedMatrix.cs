using Skein.Training.Optimizers;

namespace Skein.Training;

/// <summary>One of a step's matrices, by its index, and the rank that orthogonalizes it.</summary>
internal readonly record struct OwnedMatrix(int Index, MatrixShape Shape, int Owner)
{
    // A round ends once every rank has this many elements, so that no rank of a sharded model holds many whole matrices.
    private const long EnoughForRank = 1 << 20;

    // The bytes of a collective must fit an int.
    private const long MostInRound = 1 << 27;

    /// <summary>
    /// Assigns the costliest matrices first, each to the rank with the least work, in rounds of one exchange each. The result depends only
    /// on the arguments, and each round is sorted by owner.
    /// </summary>
    public static IEnumerable<OwnedMatrix[]> Schedule(MatrixShape[] shapes, int ranks)
    {
        Queue<int> waiting = new(Enumerable.Range(0, shapes.Length).OrderByDescending(index => shapes[index].Cost));
        while (waiting.Count > 0)
        {
            List<OwnedMatrix> round = [];
            var costs = new long[ranks];
            var lengths = new long[ranks];
            do
            {
                int index = waiting.Dequeue();
                int owner = Array.IndexOf(costs, costs.Min());
                round.Add(new(index, shapes[index], owner));
                costs[owner] += shapes[index].Cost;
                lengths[owner] += shapes[index].Length;
            }
            while (waiting.TryPeek(out int next) && lengths.Min() < EnoughForRank && lengths.Sum() + shapes[next].Length <= MostInRound);
            yield return [.. round.OrderBy(static matrix => matrix.Owner)];
        }
    }
}
