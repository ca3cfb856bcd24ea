using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Data.Tables.Formats;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Reads each rank's share of some tables once, and sends every row to the rank that owns its user. A rank holds its own users' rows, and
/// those of one round.
/// </summary>
/// <param name="group">The ranks.</param>
/// <param name="namesUsers">Whether to keep the users' names, which only predictions need.</param>
internal sealed class InteractionExchange(ReadingGroup group, bool namesUsers)
{
    private const int RowsPerRound = 1 << 16, RowBits = 40;

    private readonly IdentifierIndex users = new(), items = new();
    private readonly Queue<(Row[] Rows, double[]? Times, bool IsTest)> rounds = [];
    private readonly List<NamedUser> named = [];
    private readonly NumberSpellings spellings = new();
    private long held;

    /// <summary>Returns a table's statistics, and its items, of which those of an earlier table may be missing. Collective.</summary>
    /// <exception cref="InvalidDataException">A row is bad, or a rank's rows do not fit into an array.</exception>
    public (InteractionCensus Census, string[] Items) Read(InteractionTable table, bool isTest)
    {
        var census = new InteractionCensus();
        List<Interaction> read = [];
        List<string> userNames = [], itemNames = [];
        using IEnumerator<int> batches = table.Read(Add).GetEnumerator();
        for (long position = (long)group.Rank << RowBits; group.Concat(group.Together(ReadRound)).Max() > 0; position += read.Count)
        {
            Interaction[] rows = [.. read];
            var route = new Route(group, Array.ConvertAll(rows, row => group.OwnerOf(row.User.Place)));
            rows = route.Send(rows);
            census.Add(rows);
            Row[] numbered = Number(rows);
            rounds.Enqueue((numbered, table.Columns.Time is null ? null : Array.ConvertAll(rows, static row => row.Time), isTest));
            if (!namesUsers) continue;
            Name(numbered, route.Send(userNames.ToArray()), route.Send(read.Select((_, row) => position + row).ToArray()));
        }

        census.Merge(group);
        return (census, GatherDistinct(itemNames));

        int ReadRound()
        {
            read.Clear();
            userNames.Clear();
            while (read.Count < RowsPerRound && batches.MoveNext()) census.Skipped += batches.Current;
            return held <= Array.MaxLength ? read.Count : throw new InvalidDataException(
                $"{table.Table.Name} has over {Array.MaxLength:N0} interactions for one worker: use more workers");
        }

        [MethodImpl(MethodImplOptions.AggressiveOptimization)]
        void Add(ReadOnlySpan<Interaction> rows, Cells userCells, Cells itemCells)
        {
            read.AddRange(rows);
            foreach (ref readonly Interaction row in rows)
            {
                // An item that first arrived from another rank has been named elsewhere.
                int known = items.Count;
                if (items.Add(row.Item) == known) itemNames.Add(itemCells.TextOf(row.Position).ToString());
                ReadOnlySpan<char> user = userCells.TextOf(row.Position);
                spellings.Add(row.User, user);
                if (namesUsers) userNames.Add(user.ToString());
            }
        }
    }

    /// <summary>Returns whether any rank has a user or an item of this name. Collective.</summary>
    public bool Has(string name) => group.Concat(Math.Max(users.Find(Identifier.Of(name)), items.Find(Identifier.Of(name)))).Max() >= 0;

    /// <summary>Returns two users whose names spell the same number, or null. Collective.</summary>
    public (string, string)? FindRespelledUser() => spellings.FindAmong(users, group);

    /// <summary>Moves the rows into a shard, with the log's split and numbering of the items.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public InteractionShard Finish(InteractionLog log)
    {
        Identifier[] own = users.ToArray(), all = Array.ConvertAll(log.Items, static name => Identifier.Of(name));
        int[] order = [.. Enumerable.Range(0, own.Length)], sizes = new int[own.Length], itemOf = new int[items.Count];
        for (int item = 0; item < all.Length; item++)
        {
            if (items.Find(all[item]) is >= 0 and var found) itemOf[found] = item;
        }

        // Short loops let the processor wait for several cache misses at once.
        foreach ((Row[] rows, double[]? times, bool isTest) in rounds)
        {
            foreach (Row row in rows) sizes[row.User]++;
            for (int at = 0; at < rows.Length; at++)
            {
                int item = itemOf[rows[at].Item];
                bool isHeldOut = log.IsHeldOut(Interaction.PairOf(own[rows[at].User], all[item]), times?[at] ?? 0);
                rows[at].Item = InteractionShard.Mark(item, isTest, isHeldOut);
            }
        }

        Array.Sort(own, order);
        var byUser = SparseRows.Of(Array.ConvertAll(order, user => sizes[user]));
        var next = new int[own.Length];
        for (int user = 0; user < own.Length; user++) next[order[user]] = byUser.Starts[user];
        while (rounds.TryDequeue(out var round))
        {
            foreach (Row row in round.Rows) byUser.Cells[next[row.User]++] = new(row.Weight, row.Item);
        }

        return InteractionShard.Of(own, byUser, log.LearnsHeldOut) with
        {
            Names = namesUsers ? Array.ConvertAll(order, user => named[user]) : [],
        };
    }

    /// <summary>Returns the names of all ranks, each once. They travel as JSON, so many of them take several rounds. Collective.</summary>
    private string[] GatherDistinct(List<string> names)
    {
        if (group.Size == 1) return [.. names];
        long bytes = group.Total(CatalogFile.CountBytes(names));
        uint parts = (uint)(1 + (bytes / ModelSizes.Current.LargestInJson));
        ILookup<uint, string> byPart = names.ToLookup(name => (uint)Identifier.Of(name).Check % parts);
        List<string> all = [];
        for (uint part = 0; part < parts; part++)
        {
            // Many ranks have seen the same item, so its owner removes the copies first.
            string[] seen = [.. byPart[part]];
            var route = new Route(group, Array.ConvertAll(seen, name => group.OwnerOf(Identifier.Of(name).Place)));
            string[] owned = [.. route.Send(seen).Distinct()];
            foreach (string[] ofRank in group.AllGather(owned)) all.AddRange(ofRank);
        }

        return [.. all];
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private Row[] Number(Interaction[] rows)
    {
        var numbered = new Row[rows.Length];
        for (int at = 0; at < rows.Length; at++) numbered[at] = new(users.Add(rows[at].User), items.Add(rows[at].Item), rows[at].Weight);
        held += rows.Length;
        return numbered;
    }

    private void Name(Row[] rows, string[] names, long[] positions)
    {
        for (int at = 0; at < rows.Length; at++)
        {
            if (rows[at].User == named.Count) named.Add(new(names[at], positions[at]));
            ref NamedUser user = ref CollectionsMarshal.AsSpan(named)[rows[at].User];
            if (positions[at] < user.FirstRow) user = user with { FirstRow = positions[at] };
        }
    }

    /// <summary>An interaction whose user and item are numbered in the order of their arrival.</summary>
    private record struct Row(int User, int Item, float Weight);
}
