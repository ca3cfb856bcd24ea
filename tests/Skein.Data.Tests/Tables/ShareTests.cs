using System.Text;
using Apache.Arrow;
using Apache.Arrow.Ipc;
using Skein.Core.Files;
using Skein.Data.Tables;
using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Tests;

/// <summary>Shares of a table, compared with the undivided table and with the rows that were written.</summary>
public sealed class ShareTests : TableTest
{
    private static readonly TableOptions Deferred = new() { DefersOpening = true };

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(1, "\n", "utf-8")]
    [InlineData(2, "\r\n", "utf-8")]
    [InlineData(3, "\r", "latin1")]
    [InlineData(4, "\r\n", "utf-16")]
    public void Shares_of_random_awkward_text_are_the_written_rows(int seed, string end, string encoding)
    {
        var random = new Random(seed);
        var text = new StringBuilder($"Report{end}{end}n,note,cost{end}");
        List<string> expected = [];
        for (int line = 4; text.Length < 900_000;)
        {
            // Long cells that look like rows make the guessed cuts wrong.
            string rows = string.Concat(Enumerable.Repeat($"1,x,2{end}", text.Length > 200_000 && random.Next(100) == 0 ? 12_000 : 2));
            string[] values = ["5\" nail", "Zürich", new('w', 300), rows, $"a,\"{end}\",b", ",", $"{end}{end}x"];
            int choice = random.Next(values.Length);
            string cell = choice < 3 ? values[choice] : $"\"{values[choice].Replace("\"", "\"\"")}\"";
            string record = $"{expected.Count},{cell},2{end}{(random.Next(20) == 0 ? end : "")}";
            expected.Add($"{Path.Join(Folder, "t.csv")}, line {line}: {expected.Count}|{values[choice]}|2");
            text.Append(record);
            line += record.AsSpan().Count(end);
        }

        string path = Write(Encoding.GetEncoding(encoding).GetBytes($"{text}Total,,{2 * expected.Count}{end}Source: a test{end}"));
        TableOptions options = Deferred with { Encoding = encoding };
        Assert.Equal(expected, AssertLikeWhole(path, options, 2, random.Next(3, 9)).SelectMany(static rows => rows));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Random_quotes_and_bad_rows_are_skipped_alike()
    {
        var random = new Random(5);
        string[] pieces = ["\"", "\"\"", "\\\"", ",", ",", "\n", "\r\n", " ", "7", new('w', 150)];
        string start = "a,b\n" + string.Concat(Enumerable.Repeat("x,y\n", 200));
        AssertLikeWhole(Write(start + string.Concat(random.GetItems(pieces, 70_000))), Deferred with { SkipBadRows = true }, 3, 7);
    }

    [Theory]
    [InlineData("t.csv", "a,b\n")]
    [InlineData("t.csv", "a,b\n01/02/2024,-9\n03/04/2024,1\n13/02/2024,2.50\n")]
    [InlineData("t.csv", "a,b,c\ncat,$1,007\n\"NA\",€2,-0\nNA,inf,1e3\nCat.,?,-0.10\n")]
    [InlineData("t.csv", "a,b\n1,x\n2\n3,y\noops,x\n4,y\n5,x\n")]
    [InlineData("t.jsonl", "{\"c\":\"1,234\"}\n{\"a\":1,\"c\":\"2,5\"}\n{\n{\"b\":[1],\"c\":\"1.234\"}\n")]
    [InlineData("t.json", "[{\"a\":1},{\"b\":2}]")]
    [Trait("Tier", "Full")]
    public void Small_tables_are_the_same_on_more_ranks_than_rows(string name, string text)
    {
        AssertLikeWhole(Write(text, name), Deferred with { SkipBadRows = true, Missing = ["-9", "typo"] }, 1, 2, 9);
        AssertLikeWhole(Write(Compress(Encoding.UTF8.GetBytes(text)), $"{name}.gz"), Deferred with { SkipBadRows = true }, 3);
    }

    [Theory]
    [InlineData("t.csv")]
    [InlineData("t.jsonl")]
    public void A_late_decimal_mark_or_key_holds_in_all_shares(string name)
    {
        IEnumerable<string> lines = Enumerable.Range(0, 900).Select(row =>
        {
            string cost = row < 400 ? "1" : row == 400 ? "2,5" : "1.234", note = new('w', 1000);
            return name == "t.csv" ? $"{note};{cost}" : $$"""{"note":"{{note}}",{{(row == 600 ? "\"late\":1," : "")}}"cost":"{{cost}}"}""";
        });
        string path = Write((name == "t.csv" ? "note;cost\n" : "") + string.Join('\n', lines), name);
        Assert.EndsWith("|1234", AssertLikeWhole(path, Deferred, 4)[^1][^1], StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("t.csv", "1,2,3")]
    [InlineData("t.csv", "oops,x")]
    [InlineData("t.csv", "1,\0")]
    [InlineData("t.jsonl", "{")]
    public void An_error_has_its_true_line_on_every_rank(string name, string bad)
    {
        string note = new('w', 1000), good = name == "t.csv" ? $"1,{note}" : $$"""{"a":"{{note}}"}""";
        string path = Write(
            string.Join('\n', Enumerable.Range(1, 1200).Select(line => line == 850 ? bad : line == 1 && name == "t.csv" ? "a,b" : good)),
            name);
        Assert.All(Errors(4, _ => path), error => Assert.Contains($"{name}, line 850", error, StringComparison.Ordinal));
    }

    [Theory]
    [InlineData("t.parquet")]
    [InlineData("t.arrow")]
    [Trait("Tier", "Full")]
    public void Row_groups_and_record_batches_are_divided_evenly(string name)
    {
        RecordBatch[] batches = [.. Enumerable.Range(0, 9000).Chunk(3000).Select(static rows => new RecordBatch.Builder()
            .Append("id", false, new Int64Array.Builder().AppendRange(rows.Select(static row => long.MaxValue - row)).Build())
            .Append("x", false, new DoubleArray.Builder().AppendRange(rows.Select(static row => Math.Tan(row))).Build())
            .Append("word", false, new StringArray.Builder().AppendRange(rows.Select(static row => $"w{row % 5000}")).Build()).Build())];
        using (FileStream file = File.Create(Path.Join(Folder, name)))
        {
            if (name == "t.arrow")
            {
                using var writer = new ArrowFileWriter(file, batches[0].Schema);
                foreach (RecordBatch batch in batches) writer.WriteRecordBatch(batch);
                writer.WriteEnd();
            }
            else
            {
                using var writer = new ParquetSharp.Arrow.FileWriter(file, batches[0].Schema);
                foreach (RecordBatch batch in batches) writer.WriteRecordBatch(batch);
                writer.Close();
            }
        }

        Assert.All(AssertLikeWhole(Folder, Deferred, 3, 5), static rows => Assert.InRange(rows.Length, 1799, 1801));
    }

    [Fact]
    public void A_file_in_a_named_code_page_is_divided()
    {
        string path = Write(TextDecoding.FindEncoding("cp1251")!.GetBytes("a,b\n" + string.Concat(
            Enumerable.Repeat("1,Москва\n", 9))));
        Assert.All(
            AssertLikeWhole(path, Deferred with { Encoding = "cp1251" }, 3),
            static rows => Assert.EndsWith("1|Москва", rows[0], StringComparison.Ordinal));
    }

    [Fact]
    public void Large_copies_are_compared_by_a_sample()
    {
        var same = new byte[40 << 20];
        byte[] stale = [.. same];
        stale.AsSpan(17 << 20, 100 << 10).Fill(1);
        Assert.InRange(BytesRead(same, same), 1, same.Length / 10);
        Assert.Matches("other content", Assert.Throws<InvalidDataException>(() => BytesRead(same, stale)).Message);

        static long BytesRead(params byte[][] copies) => ThreadGroup.Run(4, group =>
        {
            using var stream = new CountingStream(copies[group.Rank / 2]);
            DataCopies.Check(group, "t", [new("t", stream.Length, () => stream) { Version = $"{group.Rank / 2}" }]);
            return stream.Total;
        }).Sum();
    }

    [Theory]
    [InlineData("0.csv", "\"a,b\",c\n1,2\n")]
    [InlineData("0.jsonl", "{\"a,b\":1,\"c\":2}\n")]
    public void Looking_for_a_column_opens_only_the_first_file(string name, string text)
    {
        Write(text, name);
        Write("damaged", "1.parquet");
        Table table = Table.Open(Folder, Deferred);
        Assert.Equal((true, false), (table.HasColumn("a,b"), table.HasColumn("a,c")));
    }

    [Fact]
    public void A_rank_opens_only_its_own_files() => ThreadGroup.Run(3, static group =>
    {
        HashSet<int> opened = [];
        DataFile[] files = [.. Enumerable.Range(0, 30).Select(file => new DataFile($"{file}.csv", 4, () =>
        {
            opened.Add(file);
            return new MemoryStream("a\n1\n"u8.ToArray());
        }) with { Version = "1" })];
        Assert.Equal(30, TableProfile.Infer(Table.FromFiles("t", files, Deferred).ShareOf(group)).Rows);
        Assert.Equal(Enumerable.Range(10 * group.Rank, 10), opened.Order());
        return true;
    });

    [Theory]
    [InlineData("a,b\n1,3\n", "other content")]
    [InlineData("a,b\n1,23\n", "9 bytes")]
    public void Hosts_with_different_data_are_refused(string other, string cause)
    {
        string[] paths = [Write("a,b\n1,2\n", "0/t.csv"), Write("a,b\n1,2\n", "1/t.csv"), Write(other, "2/t.csv")];
        Assert.Equal([1, 1, 1], ThreadGroup.Run(3, group => TableProfile.Infer(Table.Open(paths[group.Rank / 2]).ShareOf(group)).Rows));
        Assert.All(Errors(5, rank => paths[rank / 2]), error => Assert.Matches($"data differ.*{cause}.*rank 4.*--local-data", error));
    }

    [Fact]
    public void Local_data_is_matched_by_name_and_counted_once()
    {
        string first = Write("a,b\n1,2\n3,4\n", "0/t.csv"), second = Write("B;A\n6;5\n8;7\n", "1/t.csv");
        string copy = Write(File.ReadAllText(first), "2/t.csv"), other = Write("a,c\n1,2\n", "3/t.csv");
        Assert.Equal(["1|2", "3|4", "5|6", "7|8"], Union(first, second));
        Assert.Equal(["1|2", "3|4"], Union(first, copy));
        Assert.Matches("ranks 0 and 4.*twice", Assert.Throws<InvalidDataException>(() => Union(first, second, copy)).Message);
        Assert.Matches("rank 2 lacks 'b'", Assert.Throws<InvalidDataException>(() => Union(first, other)).Message);

        static IEnumerable<string> Union(params string[] paths) => ThreadGroup
            .Run(2 * paths.Length, group => Read(Table.Open(paths[group.Rank / 2], Deferred).ShareOf(group)).Rows, ranksPerHost: 2)
            .SelectMany(static rows => rows).Select(static row => row[^3..]);
    }

    [Theory]
    [InlineData(1.0, 1e300, 1.0, -1e300)]
    [InlineData(0.6, 0.1, 0.2, 0.3)]
    [InlineData(-9007199254740994.0, -9007199254740992.0, -1.0, -1e-300)]
    [InlineData(1e-323, 5e-324, 0.0, 5e-324)]
    public void Sums_are_rounded_once(double expected, params double[] terms)
    {
        var sum = new ExactSum();
        foreach (double term in terms.SelectMany(static term => Enumerable.Repeat(term, 4096))) sum.Add(term);
        Assert.Equal(4096 * expected, sum.Value);
    }

    private static string[] Errors(int ranks, Func<int, string> path) => ThreadGroup.Run(
        ranks, group => Assert.Throws<InvalidDataException>(() => Read(Table.Open(path(group.Rank), Deferred).ShareOf(group))).Message);

    /// <summary>Returns the rows of each rank, for the last number of ranks.</summary>
    private static string[][] AssertLikeWhole(string path, TableOptions options, params int[] sizes)
    {
        (string[] profile, string[] rows) = Read(Table.Open(path, options));
        (string[] Profile, string[] Rows)[] shares = [];
        foreach (int size in sizes)
        {
            shares = ThreadGroup.Run(size, group => Read(Table.Open(path, options).ShareOf(group, keepsColumns: size != 2)));
            Assert.Equal(rows, shares.SelectMany(static share => share.Rows));
            Assert.All(shares, share => Assert.Equal(profile, share.Profile));
        }

        return [.. shares.Select(static share => share.Rows)];
    }

    private static (string[] Profile, string[] Rows) Read(Table table)
    {
        TableProfile profile = TableProfile.Infer(table);
        return (
            [$"{profile.Rows} {profile.SkippedRows} {profile.Reading.ToJson()}", string.Join('\n', profile.Columns), .. profile.Notices],
            [.. table.Read([.. profile.Columns.Select(static column => column.ToSpec())]).SelectMany(
                static batch => Enumerable.Range(0, batch.RowCount),
                static (batch, row) => $"{batch.Locate(row)}: {string.Join('|', batch.Columns.Select(column => column.Format(row)))}")]);
    }

    private sealed class CountingStream(byte[] bytes) : MemoryStream(bytes)
    {
        public long Total { get; private set; }

        public override int Read(Span<byte> buffer)
        {
            Total += buffer.Length;
            return base.Read(buffer);
        }
    }
}
