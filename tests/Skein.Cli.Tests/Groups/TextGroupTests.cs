using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Tests;
using Skein.Data.Texts;
using Skein.TestKit;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests.Groups;

/// <summary>Groups and near-copies of labeled texts and of a language model's examples.</summary>
public sealed class TextGroupTests : IDisposable
{
    private const int Sources = 50, Versions = 4, Words = 30;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-text-groups-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(1, null, true)]
    [InlineData(0, null, false)]
    [InlineData(Words, null, false)]
    [InlineData(1, "source", false)]
    public void Edited_versions_of_texts_get_a_warning_unless_they_are_grouped(int editedWords, string? column, bool isWarned)
    {
        string path = WriteTexts("texts.csv", 0, editedWords);
        var options = new TaskOptions { Data = path, Target = "label", GroupColumn = column, Column = ["text:text"] };

        Notice[] alone = FindCopies(ReadingGroup.Alone);

        Assert.Equal(isWarned ? 1 : 0, alone.Length);
        Assert.All(ThreadGroup.Run(3, FindCopies), own => Assert.Equal(alone, own));

        Notice[] FindCopies(ReadingGroup group) =>
            [.. Prepare(options, group).Findings.Where(static notice => notice.Kind == NoticeCode.DuplicateLeakage)];
    }

    [Fact]
    public void Test_texts_of_trained_groups_are_left_out_of_the_second_score()
    {
        var options = new TaskOptions
        {
            Data = WriteTexts("texts.csv", 0, Words),
            TestData = WriteTexts("other.csv", Sources - 7, Words),
            Target = "label",
            GroupColumn = "source",
        };

        bool[][] seen = ThreadGroup.Run(2, group => Prepare(options, group).Keys.Of(RowRole.Test).Seen!);

        Assert.Equal(Enumerable.Range(0, Sources * Versions).Select(static row => row < 7 * Versions), seen.SelectMany(static own => own));
    }

    [Fact]
    public void A_fine_tune_holds_out_whole_groups_and_warns_of_an_overlap()
    {
        PretrainedModel model = PretrainedModel.Open(Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/llama2"));
        var data = new LanguageData(WriteExamples("examples.jsonl", first: 0)) { GroupColumn = "source" };

        PreparedSequences alone = Prepare(data, ReadingGroup.Alone);
        PreparedSequences onRanks = ThreadGroup.Run(3, group => Prepare(data, group))[1];
        PreparedSequences tested = Prepare(data with { TestData = WriteExamples("other.jsonl", Sources - 7) }, ReadingGroup.Alone);

        Assert.Equal(5, ListSources(alone.Test).Length);
        Assert.Empty(ListSources(alone.Test).Intersect(ListSources(alone.Training)));
        Assert.Equal(ListSources(alone.Test), ListSources(onRanks.Test));
        Assert.DoesNotContain(alone.Report.Notices, static notice => notice.Kind == NoticeCode.UnusedContent);
        Notice overlap = Assert.Single(tested.Report.Notices, static notice => notice.Kind == NoticeCode.GroupLeakage);
        Assert.StartsWith("7 groups", overlap.Text, StringComparison.Ordinal);
        var error = Assert.Throws<InvalidDataException>(() => Prepare(data with { GroupColumn = "author" }, ReadingGroup.Alone));
        Assert.Contains("'author'", error.Message, StringComparison.Ordinal);

        PreparedSequences Prepare(LanguageData asked, ReadingGroup group) => PreparedSequences.Prepare(
            model, asked, new() { Corpus = new() { Group = group, Cache = new DataCache(Path.Combine(folder, $"cache{group.Size}")) } });

        // A prompt spells the number of its source, and only the tokens of a prompt are negative.
        static string[] ListSources(CorpusSplit split) =>
        [
            .. Enumerable.Range(0, split.Count).Select(sample => split.Corpus.Read(split.RangesOf(sample)[0]))
                .Select(static values => string.Join(' ', values.Where(static value => value < 0))).Distinct(),
        ];
    }

    private static TextTable Prepare(TaskOptions options, ReadingGroup group)
    {
        TablePlan plan = options.PlanTable();
        return TextTable.Prepare(plan, options.OpenTables(plan), group);
    }

    private string WriteExamples(string name, int first) => TaskSamples.Lines(folder, name,
        from source in Enumerable.Range(first, Sources)
        from version in Enumerable.Range(1, Versions)
        let prompt = string.Join(' ', $"{source:b}".Select(static bit => bit == '1' ? "the" : "dog"))
        let completion = string.Concat(Enumerable.Repeat(" jumps", version))
        select $$"""{"prompt": "{{prompt}}", "completion": "{{completion}}", "source": {{source}}}""");

    private string WriteTexts(string name, int first, int editedWords)
    {
        var random = new Random(first);
        List<string> rows = ["text,source,label"];
        foreach (int source in Enumerable.Range(first, Sources))
        {
            string[] words = [.. Enumerable.Range(0, Words).Select(_ => DrawWord())];
            for (int version = 0; version < Versions; version++)
            {
                IEnumerable<string> edited = words.Select((word, at) => (at + (7 * version)) % Words < editedWords ? DrawWord() : word);
                rows.Add($"{string.Join(' ', edited)},s{source},{TestClips.ClassOf(source)}");
            }
        }

        return TaskSamples.Lines(folder, name, rows);

        string DrawWord() => random.GetString("aeiostnr", 4);
    }
}
