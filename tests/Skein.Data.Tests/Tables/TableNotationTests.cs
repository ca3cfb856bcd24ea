using Skein.Data.Tables;

namespace Skein.Data.Tests;

public sealed class TableNotationTests : TableTest
{
    [Theory]
    [InlineData("csv", "a;b\n1.250;x\n", "a;b\n2,5;y\n", "1250|x / 2.5|y")]
    [InlineData("csv", "a;b\n1,250;x\n", "a;b\n2.5;y\n", "1250|x / 2.5|y")]
    [InlineData("csv", "a;b\n1.250;1\n", "b;a\n2,5;3\n", "1250|1 / 3|2.5")]
    [InlineData("csv", "a;b\n1.250;0.5\n", "a;b\n2,5;1\n", "1250|0.5 / 2.5|1")]
    [InlineData("csv", "a;b\n2,5;0,5\n", "a;b\n1.250;0.5\n", "2.5|0.5 / 1.25|0.5")]
    [InlineData("csv", "a;b\n2,5;x\n", "a,b\n1.250,y\n", "2.5|x / 1.25|y")]
    [InlineData("jsonl", """{"a":"1.250"}""", """{"a":"2,5"}""", "1250 / 2.5")]
    [InlineData("jsonl", """{"a":1.250}""", """{"a":"2,5"}""", "1.25 / 2.5")]
    [InlineData("tsv", "a\tb\n1\t\"Hi\"\n", "a\tb\n2\t\"No\" she said\n3\t5\" disk\n", "1|\"Hi\" / 2|\"No\" she said / 3|5\" disk")]
    [InlineData("csv", "a,b\n1,\"x\\\\y\"\n", "a,b\n2,\"a \\\"b\\\", c\"\n", "1|x\\y / 2|a \"b\", c")]
    [InlineData("csv", "a,b\n1,2\n", "a,b\nmq,mq\n3,4\n5,6\n", "1|2 / mq|mq / 3|4 / 5|6")]
    public void File_without_evidence_follows_the_files_of_its_writer(string extension, string first, string second, string rows)
    {
        Write(first, $"1.{extension}");
        Write(second, $"2.{extension}");
        Assert.Equal(rows, Dump(Folder).Split(" / ", 2)[1]);
    }

    [Fact]
    public void Earlier_rules_and_private_rows_take_nothing_from_other_files()
    {
        WriteFiles("1.250;1", "2,5;1");
        Assert.Equal(1250, ReadFirst(new()));
        Assert.Equal(1.25, ReadFirst(new TableOptions().Under(new(6))));
        Assert.Equal(1.25, ReadFirst(Table.Open(Folder).Options.IsolateRows()));
    }

    [Fact]
    public void New_data_that_proves_a_mark_overrules_the_model_in_every_file()
    {
        WriteFiles("1.250;1", "2.5;1");
        Assert.Equal(1.25, ReadFirst(new() { Trained = new() { Columns = [new("a") { DecimalMark = ',' }] } }));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public void Ranks_read_alike_and_name_the_files_that_disagree(int ranks)
    {
        WriteFiles("2,5;0,5", "1.250;1", "3.5;0.5");
        TableProfile[] profiles =
            ThreadGroup.Run(ranks, group => TableProfile.Infer(Table.Open(Folder, new() { DefersOpening = true }).ShareOf(group)));
        foreach (TableProfile profile in profiles)
        {
            Assert.Equal(1250, profile.Columns[0].Max);
            Assert.Matches(@"columns 'a', 'b': .*0\.csv is read with ',', and .*2\.csv with '\.'", Assert.Single(profile.Notices));
        }
    }

    [Fact]
    public void Evidence_is_read_once_for_all_files()
    {
        Assert.Equal(CountOpenings(10, new()) - CountOpenings(10, new() { DecimalMark = ',' }),
            CountOpenings(300, new()) - CountOpenings(300, new() { DecimalMark = ',' }));

        static int CountOpenings(int count, TableOptions options)
        {
            int openings = 0;
            DataFile[] files = [.. Enumerable.Range(0, count).Select(at => new DataFile($"{at}.csv", 12, () => Open(at)))];
            Dump(Table.FromFiles("t", files, options));
            return openings;

            MemoryStream Open(int file)
            {
                openings++;
                return new((file == 3 ? "a;b\n12,50;x\n"u8 : "a;b\n1.250;x\n"u8).ToArray());
            }
        }
    }

    [Theory]
    [InlineData("'1.250' in .*1.csv is read as a fraction", "1;1", "1.250;1", "2.250;3.250")]
    [InlineData("columns 'a', 'b' from being read as numbers.* --missing mq ", "1;mq", "mq;mq", "3;4")]
    [InlineData("'a' has 1 infinite value.*likewise for column 'b'$", "1;inf", "inf;inf", "3;4")]
    [InlineData("'a' has times.*likewise for column 'b'$", "10:00:01;11:00:02", "12:00:01;13:00:02")]
    [InlineData("'a' has both.*likewise for column 'b'$", "red;Oak", "Red;oak")]
    [InlineData("'a' is read as category.*likewise for column 'b'$", "1;2", "3;4", "5;x7", "y8;6")]
    public void One_cause_gets_one_note(string pattern, params string[] rows)
    {
        WriteFiles(rows);
        Assert.Matches(pattern, Assert.Single(TableProfile.Infer(Table.Open(Folder)).Notices));
    }

    [Fact]
    public void Rare_placeholder_is_named_with_its_option()
    {
        WriteFiles([.. Enumerable.Range(0, 60).Select(static row => row % 30 == 7 ? "mq;1" : $"{row};1")]);
        AssertRefused(Folder, "7.csv", "--missing mq");
        Assert.Matches("skipped.*--missing mq", TableProfile.Infer(Table.Open(Folder, new() { SkipBadRows = true })).Notices[0]);
    }

    [Fact]
    public void Ordinals_are_not_offered_as_a_unit()
    {
        WriteFiles("1st;1", "2nd;1", "4th;1", "5th;1", "6th;1");
        Assert.Empty(TableProfile.Infer(Table.Open(Folder, new() { InfersUnits = true })).Notices);
    }

    [Theory]
    [InlineData(';', "980,50;1", 1)]
    [InlineData(';', "1;0,5", 6)]
    [InlineData('\t', "1\t0,5", 1)]
    [InlineData(',', "\"980,50\",1", 6)]
    [Trait("Tier", "Full")]
    public void Proof_after_the_first_mebibyte_decides_the_mark(char separator, string proof, int files)
    {
        WriteLateProof(separator, proof, files);
        TableProfile[] profiles =
            ThreadGroup.Run(2, group => TableProfile.Infer(Table.Open(Folder, new() { DefersOpening = true }).ShareOf(group)));

        Assert.Equal(1250, profiles[0].Columns[0].Mean!.Value, tolerance: 1);
        Assert.Empty(profiles[0].Notices);
        Assert.Equal(1.25, ReadFirst(new TableOptions().Under(new(6))));
    }

    [Fact]
    public void Late_comma_in_another_column_of_a_comma_separated_file_gets_a_note()
    {
        WriteLateProof(',', "1,\"1,2\"", 1);
        Assert.Matches("'a' .* a guess", Assert.Single(TableProfile.Infer(Table.Open(Folder)).Notices));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Search_for_a_mark_ends_with_a_note_at_its_limit()
    {
        Write("a\tb\n" + string.Concat(Enumerable.Repeat($"1.250\t{new string('x', 1 << 10)}\n", 1 << 10)));
        DataFile file = Table.Open(Folder).StoredFiles[0];
        var table = Table.FromFiles("t", [.. Enumerable.Repeat(file, 65)]);

        Assert.Equal(1.25, table.Read(new ColumnSpec("a", ColumnKind.Number)).First()[0].Numbers[0]);
        Assert.Matches("'a' .* a guess", Assert.Single(table.Notices));
    }

    [Fact]
    public void Skipped_proof_of_another_mark_gets_a_note()
    {
        var table = Table.Open(Write("a;b\n1.250;1\n0.5;1\n980,50;1\n"), new() { SkipBadRows = true });
        Assert.Matches("'a' .* another decimal mark", TableProfile.Infer(table).Notices[0]);
        Assert.Matches("'a' .* another decimal mark", Assert.Single(table.Notices));
    }

    [Theory]
    [InlineData("", "1,a;b", "2,c", "3,d;e", "4,f")]
    [InlineData("", "1,2,3", "4,,6", "0,1,2", "NA,NA,NA")]
    [InlineData("a,b\nkg,m\n", "1,2", "3,4", "5,6\n7,8\n9,1")]
    [InlineData("kind,400,500,600\n", "x,1,2,3", "x,2,2,3", "x,3,2,3", "x,4,2,3", "x,5,2,3")]
    [InlineData(",a\n", "7,1", "Ada,2", "9,3")]
    [InlineData("a;b\n", "Köln;1", "Ulm;2", "Gießen;3")]
    public void Files_of_one_row_read_like_the_whole_table(string header, params string[] rows)
    {
        System.Text.Encoding latin = System.Text.Encoding.Latin1;
        foreach ((int at, string row) in rows.Index()) Write(latin.GetBytes($"{header}{row}\n"), $"cut/{at}.csv");
        Assert.Equal(Dump(Write(header + string.Join('\n', rows))), Dump(Path.Combine(Folder, "cut"), new() { Encoding = "latin1" }));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public void Totals_of_all_files_are_skipped_with_one_note(int ranks)
    {
        WriteFiles([.. Enumerable.Range(1, 12).Select(static amount => $"x;{amount}\nTotal;{amount}")]);
        TableProfile profile = ThreadGroup.Run(ranks, group => TableProfile.Infer(Table.Open(Folder).ShareOf(group)))[0];

        Assert.Equal(12, profile.Rows);
        Assert.Matches(@"totals .*\b0\.csv \(line 3\); likewise in other files$", Assert.Single(profile.Notices));
    }

    [Theory]
    [InlineData("Vertrag", 700_000, 1, 7, ColumnType.Identifier, "^$")]
    [InlineData("Vertrag", 700_000, 1, 6, ColumnType.Number, "^$")]
    [InlineData("Jahr", 1900, 1, 7, ColumnType.Number, "^$")]
    [InlineData("Zeit", 1_700_000_000, 1, 7, ColumnType.Number, "^$")]
    [InlineData("Tag", 45_292, 1, 7, ColumnType.Number, "may hold Excel's")]
    [InlineData("Lohn", 36_000, 100, 7, ColumnType.Number, "^$")]
    [InlineData("order_date", 36_000, 100, 7, ColumnType.Number, "its name suggests Excel's")]
    [InlineData("userId", 700_000, 100, 7, ColumnType.Identifier, "because of its name.*userId:number")]
    public void Name_decides_only_what_values_leave_open(string name, int first, int step, int rules, ColumnType type, string note)
    {
        string path = Write($"{name}\n{string.Join('\n', Enumerable.Range(0, 120).Select(row => first + (row * step)))}");
        var profile = TableProfile.Infer(Table.Open(path, new TableOptions().Under(new(rules))));

        Assert.Equal(type, profile.Columns[0].Type);
        Assert.Matches(note, string.Concat(profile.Notices));
    }

    private void WriteLateProof(char separator, string proof, int files)
    {
        string row = $"1.250{separator}1{separator}{new string('x', 200)}\n";
        string start = $"a{separator}b{separator}c\n{string.Concat(Enumerable.Repeat(row, 9000 / files))}";
        for (int file = 1; file <= files; file++) Write(file < files ? start : $"{start}{proof}{separator}x\n", $"{file}.csv");
    }

    private double ReadFirst(TableOptions options) =>
        Table.Open(Folder, options).Read(new ColumnSpec("a", ColumnKind.Number)).First()[0].Numbers[0];

    private void WriteFiles(params string[] rows)
    {
        foreach ((int at, string row) in rows.Index()) Write($"a;b\n{row}\n", $"{at}.csv");
    }
}
