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

    private double ReadFirst(TableOptions options) =>
        Table.Open(Folder, options).Read(new ColumnSpec("a", ColumnKind.Number)).First()[0].Numbers[0];

    private void WriteFiles(params string[] rows)
    {
        foreach ((int at, string row) in rows.Index()) Write($"a;b\n{row}\n", $"{at}.csv");
    }
}
