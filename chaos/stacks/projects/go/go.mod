module listed.test/app

go 1.19

require listed.test/tiny v1.0.0
