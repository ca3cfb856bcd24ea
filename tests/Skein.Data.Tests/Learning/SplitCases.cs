using System.Security.Cryptography;
using System.Text;
using Skein.Data.Anomalies;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;

namespace Skein.Data.Tests;

/// <summary>Tables that take every path of a split. They are sorted by class and time, and their last class is rare.</summary>
internal static class SplitCases
{
    /// <summary>Writes the table of a case, whose name lists its traits, in so many files.</summary>
    public static void Write(string name, string folder, int files, int rows = 600, int seed = 1)
    {
        var random = new Random(seed);
        string[] features = new string[rows], lines = new string[rows];
        for (int row = 0; row < rows; row++)
        {
            string day = row % 200 == 7 ? "9999-12-31" : $"2024-0{1 + (9 * row / rows)}-1{random.Next(10)}";
            string size = Has("bad") && row % 97 == 3 ? "oops" : $"{random.Next(100_000)}.5";
            int label = row >= rows - 3 ? 2 : 2 * row / rows;
            features[row] = Has("copies") && row > 0 && random.Next(Has("chained") ? 3 : 40) == 0
                ? features[random.Next(row)]
                : $"{size},170000{random.Next(1000, 9999)}.25,c{random.Next(1 + (row / 50))},{day},w{random.Next(30)} and w{row / 20} too,"
                    + $"\"[{random.Next(9)},{row}]\",{label == 1},{(3 * row) + 5}";
            string target = Has("bad") && row % 89 == 5 ? "" : Has("numbers") ? $"{row + random.Next(50)}.25" : $"k{label}";
            string user = row % 61 == 0 ? "" : $"u{(row / 8) + random.Next(12)}";
            lines[row] = $"{features[row]},{user},{(row / 7) - 40},{target}";
        }

        Directory.CreateDirectory(folder);
        foreach ((int part, string[] some) in lines.Chunk(1 + (rows / files)).Index()) Save($"train-{part}.csv", some);
        if (Has("tested")) Save("test.csv", Mixed(9));
        if (Has("validated")) Save("valid.csv", Mixed(11));

        bool Has(string trait) => name.Contains(trait, StringComparison.Ordinal);

        IEnumerable<string> Mixed(int step) =>
            lines.Where((_, row) => row % step == 0).Select((line, row) => row % 3 == 0 ? line : $"{step}{line}");

        void Save(string file, IEnumerable<string> some) =>
            File.WriteAllLines(Path.Join(folder, file), some.Prepend("size,narrow,color,day,note,vector,flag,meter,user,step,y"));
    }

    /// <summary>Returns the plan of a case, whose table counts as large only under the latest rules.</summary>
    public static TablePlan Plan(string name, string folder, int rules = 2)
    {
        var roles = new ColumnRoles("y")
        {
            Group = Has("groups") ? "user" : null,
            Time = Has("times") ? "step" : null,
            Ignored = ["user", "step"],
        };
        var plan = new TablePlan(roles)
        {
            Source = new(folder, null, new() { SkipBadRows = Has("bad") }),
            Rules = new(rules),
            Folds = Has("fold") ? 3 : null,
            Fold = Has("fold") ? 1 : null,
            MaxSmallRows = 100,
            Seed = 5,
        };
        return Has("unlabeled") ? DetectorPlan.From(plan, learnsContext: false) : plan;

        bool Has(string trait) => name.Contains(trait, StringComparison.Ordinal);
    }

    public static PreparedTable Prepare(TablePlan plan, ReadingGroup? group = null) =>
        PreparedTable.Prepare(plan, SplitFiles.Open(plan), group ?? ReadingGroup.Alone);

    /// <summary>Returns the role of each of this rank's rows.</summary>
    public static RowRole[] RolesOf(PreparedTable table)
    {
        var targets = new TargetReader(table.Preprocessor.Target);
        return [.. table.Table.Read(table.Columns).SelectMany(batch => targets.Read(batch.Columns[^1])).Where(double.IsFinite)
            .Select(table.Split.StartRoles("the case"))];
    }

    /// <summary>Returns a hash of the encoders, and of the roles and keys of all ranks.</summary>
    public static string DigestOf(params PreparedTable[] ranks)
    {
        RowKeys[] keys = [.. from role in Enumerable.Range(0, 3) from table in ranks select table.Keys.Of((RowRole)role)];
        string text = string.Join(
            ';', ranks[^1].Preprocessor.ToJson()["columns"]!.ToJsonString(), ranks[^1].Preprocessor.ToJson()["target"]!.ToJsonString(),
            string.Concat(ranks.SelectMany(RolesOf)), ranks[^1].TestRows, string.Join(',', keys.SelectMany(static own => own.Units ?? [])),
            string.Join(',', keys.SelectMany(static own => own.Times ?? [])));
        return Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(text)))[..12];
    }
}
