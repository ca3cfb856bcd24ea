using Skein.TestKit;

namespace Skein.Data.Tests;

public sealed class NoticeCodeTests
{
    [Fact]
    public void The_reference_explains_each_code_under_its_level()
    {
        List<(string, NoticeLevel)> documented = [];
        NoticeLevel level = default;
        string section = File.ReadAllText(Path.Combine(Repository.Root, "docs/reference/errors.md")).Split("\n## ")
            .Single(static text => text.StartsWith("Notices", StringComparison.Ordinal));
        foreach (string line in section.Split('\n'))
        {
            if (line.Split(' ') is not ["|", var word, ..]) continue;
            if (word is ['`', .. var code, '`']) documented.Add((code, level));
            else if (word != "---") level = word == "Notes" ? NoticeLevel.Note : NoticeLevel.Warning;
        }

        IEnumerable<Notice> all = Enum.GetValues<NoticeCode>().Select(static code => new Notice(code, ""));
        Assert.Equal(all.Select(static notice => (notice.Code, notice.Level)).Order(), documented.Order());
    }

    [Fact]
    public void A_private_run_may_publish_only_the_notices_that_follow_from_its_settings_and_public_scores()
    {
        string[] expected =
        [
            "assumed-sample-count", "assumed-threshold", "at-chance", "budget-spent", "counted-rows", "exact-sample-count", "failed-rounds",
            "finds-nothing", "finished-federation", "large-delta", "large-noise", "outside-guarantee", "personal-models", "seeded-noise",
            "slow-secure-sum", "understated-epsilon", "unfinished-run", "unused-option", "withheld-model", "withheld-score",
        ];
        IEnumerable<Notice> known = Enum.GetValues<NoticeCode>().Select(static code => new Notice(code, ""));
        Notice[] all = [.. known, new("later-code", NoticeLevel.Warning, ""), new("1000", NoticeLevel.Warning, "")];

        Assert.Equal(expected, all.Where(static notice => notice.IsPublishable).Select(static notice => notice.Code).Order());
    }

    [Fact]
    public void A_line_has_no_control_characters() =>
        Assert.Equal("warning: a [2J b", new Notice("later-code", NoticeLevel.Warning, "a\e[2J\nb").ToString());
}
