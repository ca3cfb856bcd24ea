namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds the <em>region</em> of each branch of a method: the instructions that run or not, depending on that branch. It ends at the
/// branch's immediate post-dominator. A branch whose other way only throws has no region.
/// </summary>
/// <remarks>The post-dominators follow Cooper, Harvey and Kennedy, "A Simple, Fast Dominance Algorithm" (2001).</remarks>
internal sealed class BranchRegions
{
    private const int None = -1;

    private readonly MethodFlow flow;

    // The index after the last instruction stands for the method's exit.
    private readonly int exit;
    private readonly int[] joins;
    private readonly HashSet<int>?[] regions;

    public BranchRegions(MethodFlow flow)
    {
        this.flow = flow;
        exit = flow.Code.Length;
        joins = new int[exit + 1];
        regions = new HashSet<int>?[exit];
        FindJoins();
    }

    /// <summary>Returns the first instruction that runs whichever way a branch goes.</summary>
    public int FindJoin(int branch) => joins[branch];

    /// <summary>Returns an instruction's region, which is empty unless it is a branch.</summary>
    public HashSet<int> Find(int branch) => regions[branch] ??= Collect(branch);

    private HashSet<int> Collect(int branch)
    {
        HashSet<int> region = [];
        List<int> pending = [.. ListSuccessors(branch).Where(next => joins[next] != None)];
        if (pending.Count < 2) return region;
        for (int i = 0; i < pending.Count; i++)
        {
            int index = pending[i];
            if (index != joins[branch] && index != exit && region.Add(index)) pending.AddRange(ListSuccessors(index));
        }

        return region;
    }

    private int[] ListSuccessors(int index) =>
        flow.Successors[index] is [] && flow.Verbs[index] == "ret" ? [exit] : flow.Successors[index] ?? [];

    private void FindJoins()
    {
        List<int> order = ListInPostorder();
        var ranks = new int[exit + 1];
        for (int i = 0; i < order.Count; i++) ranks[order[i]] = i;
        Array.Fill(joins, None);
        joins[exit] = exit;
        for (bool hasChanged = true; hasChanged;)
        {
            hasChanged = false;
            for (int i = order.Count - 2; i >= 0; i--)
            {
                int join = None;
                foreach (int next in ListSuccessors(order[i]))
                {
                    if (joins[next] != None) join = join == None ? next : Intersect(join, next, ranks);
                }

                hasChanged |= joins[order[i]] != join;
                joins[order[i]] = join;
            }
        }
    }

    private int Intersect(int first, int second, int[] ranks)
    {
        while (first != second)
        {
            if (ranks[first] < ranks[second]) first = joins[first];
            else second = joins[second];
        }

        return first;
    }

    // A depth-first search backwards from the exit.
    private List<int> ListInPostorder()
    {
        var predecessors = new List<int>[exit + 1];
        for (int index = 0; index <= exit; index++) predecessors[index] = [];
        for (int index = 0; index < exit; index++)
        {
            foreach (int next in ListSuccessors(index)) predecessors[next].Add(index);
        }

        HashSet<int> seen = [exit];
        List<int> path = [exit];
        List<int> order = [];
        while (path.Count > 0)
        {
            int unseen = predecessors[path[^1]].FindIndex(seen.Add);
            if (unseen >= 0)
            {
                path.Add(predecessors[path[^1]][unseen]);
                continue;
            }

            order.Add(path[^1]);
            path.RemoveAt(path.Count - 1);
        }

        return order;
    }
}
